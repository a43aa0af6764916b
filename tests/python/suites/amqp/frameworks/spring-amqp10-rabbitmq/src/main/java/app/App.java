package app;

import com.rabbitmq.client.amqp.AmqpException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbitmq.client.RabbitAmqpTemplate;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.amqp.rabbitmq.autoconfigure.AmqpEnvironmentCustomizer;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.context.event.ApplicationReadyEvent;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Profile;
import org.springframework.context.event.EventListener;
import org.springframework.stereotype.Component;

/** A Spring Boot application with RabbitMQ's client for AMQP 1.0. Its profile is "worker" or "publisher". */
@SpringBootApplication
public class App {
    private static final String QUEUE = "tasks";
    private static final long PAUSE_MS = 20;
    private static final long OUTCOME_TIMEOUT_S = 30;

    public static void main(String[] arguments) {
        SpringApplication.run(App.class, arguments);
    }

    /** The starter's properties can name only one node. */
    @Bean
    AmqpEnvironmentCustomizer allNodes(@Value("${AMQP_URLS}") String[] urls) {
        return environment -> environment.connectionSettings().uris(urls);
    }

    @Bean
    Queue queue() {
        return new Queue(QUEUE);
    }

    @Bean
    @Profile("publisher")
    ApplicationRunner publisher(RabbitAmqpTemplate template) {
        return arguments -> {
            for (int number = 1; ; number++) {
                publish(template, number);
                Thread.sleep(PAUSE_MS);
            }
        };
    }

    private static void publish(RabbitAmqpTemplate template, int number) throws InterruptedException {
        try {
            // Fails unless the outcome is `accepted`.
            template.convertAndSend(QUEUE, String.valueOf(number)).get(OUTCOME_TIMEOUT_S, TimeUnit.SECONDS);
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

        @RabbitListener(queues = QUEUE)
        void run(String number) {
            System.out.println("ran " + number);
        }
    }
}
