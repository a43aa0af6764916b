package app;

import com.rabbitmq.client.ShutdownSignalException;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.context.event.ApplicationReadyEvent;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Profile;
import org.springframework.context.event.EventListener;
import org.springframework.stereotype.Component;

/** A Spring Boot application. Its profile is "worker" or "publisher". */
@SpringBootApplication
public class App {
    private static final String QUEUE = "tasks";
    private static final long PAUSE_MS = 20;
    private static final long CONFIRM_TIMEOUT_MS = 30_000;

    public static void main(String[] arguments) {
        SpringApplication.run(App.class, arguments);
    }

    @Bean
    Queue queue() {
        return new Queue(QUEUE);
    }

    @Bean
    @Profile("publisher")
    ApplicationRunner publisher(RabbitTemplate template) {
        return arguments -> {
            for (int number = 1; ; number++) {
                publish(template, number);
                Thread.sleep(PAUSE_MS);
            }
        };
    }

    private static void publish(RabbitTemplate template, int number) {
        try {
            template.invoke(operations -> {
                operations.convertAndSend(QUEUE, String.valueOf(number));
                operations.waitForConfirmsOrDie(CONFIRM_TIMEOUT_MS);
                return null;
            });
            System.out.println("confirmed " + number);
        } catch (AmqpException | ShutdownSignalException error) {
            // Spring does not translate the exception for a connection that fails during the wait for a confirm.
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
