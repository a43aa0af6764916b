package app;

import java.net.URI;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.client.AmqpClient;
import org.springframework.amqp.client.annotation.AmqpListener;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.amqp.autoconfigure.AmqpConnectionDetails;
import org.springframework.boot.amqp.autoconfigure.ConnectionOptionsCustomizer;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.context.event.ApplicationReadyEvent;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Profile;
import org.springframework.context.event.EventListener;
import org.springframework.stereotype.Component;

/** A Spring Boot application with the generic client for AMQP 1.0. Its profile is "worker" or "publisher". */
@SpringBootApplication
public class App {
    private static final String QUEUE = "/queues/tasks";
    private static final long PAUSE_MS = 20;
    private static final long OUTCOME_TIMEOUT_S = 30;

    public static void main(String[] arguments) {
        SpringApplication.run(App.class, arguments);
    }

    @Bean
    AmqpConnectionDetails firstNode(@Value("${AMQP_URLS}") List<URI> urls) {
        return () -> new AmqpConnectionDetails.Address(urls.getFirst().getHost(), urls.getFirst().getPort());
    }

    /** Without these options, the client never reconnects. */
    @Bean
    ConnectionOptionsCustomizer loginAndReconnect(@Value("${AMQP_URLS}") List<URI> urls) {
        var login = urls.getFirst().getUserInfo().split(":");

        return options -> {
            options.user(login[0]).password(login[1]).reconnectEnabled(true);
            urls.forEach(url -> options.reconnectOptions().addReconnectLocation(url.getHost(), url.getPort()));
        };
    }

    @Bean
    @Profile("publisher")
    ApplicationRunner publisher(AmqpClient client) {
        return arguments -> {
            for (int number = 1; ; number++) {
                publish(client, number);
                Thread.sleep(PAUSE_MS);
            }
        };
    }

    private static void publish(AmqpClient client, int number) throws InterruptedException {
        try {
            // Fails unless the outcome is `accepted`.
            client.to(QUEUE).body(String.valueOf(number)).send().get(OUTCOME_TIMEOUT_S, TimeUnit.SECONDS);
            System.out.println("confirmed " + number);
        } catch (AmqpException | ExecutionException | TimeoutException error) {
            System.out.println("failed " + number);
            System.err.println(error);
        }
    }

    @Component
    @Profile("worker")
    static class Worker {
        @EventListener(ApplicationReadyEvent.class)
        void reportReady() {
            System.out.println("ready");
        }

        @AmqpListener(addresses = QUEUE)
        void run(String number) {
            System.out.println("ran " + number);
        }
    }
}
