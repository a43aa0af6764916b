import static java.nio.charset.StandardCharsets.UTF_8;

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.DeliverCallback;
import com.rabbitmq.client.MessageProperties;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;

/** Publishes or consumes numbered messages, and continues on another node when its connection fails. */
public final class Example {
    private static final String USAGE = "usage: example.jar publish QUEUE COUNT URL... | consume QUEUE URL...";
    private static final long RECONNECT_DELAY_MS = 500;
    /** The most messages that the consumer holds without an ack. */
    private static final int PREFETCH = 100;

    private interface Work {
        void run(Channel channel) throws IOException, InterruptedException;
    }

    static void main(String[] arguments) throws Exception {
        List<String> args = List.of(arguments);

        if (args.size() >= 4 && args.getFirst().equals("publish")) {
            publish(args.subList(3, args.size()), args.get(1), Integer.parseInt(args.get(2)));
        } else if (args.size() >= 3 && args.getFirst().equals("consume")) {
            consume(args.subList(2, args.size()), args.get(1));
        } else {
            System.err.println(USAGE);
            System.exit(1);
        }
    }

    private static void publish(List<String> urls, String queue, int count) throws Exception {
        // This number outlives the connection, so an unconfirmed message is published again.
        AtomicInteger next = new AtomicInteger(1);

        withReconnect(urls, queue, channel -> {
            channel.confirmSelect();

            while (next.get() <= count) {
                channel.basicPublish("", queue, MessageProperties.PERSISTENT_BASIC, next.toString().getBytes(UTF_8));
                if (!channel.waitForConfirms()) {
                    throw new IOException("the message was not confirmed");
                }
                IO.println("confirmed " + next.getAndIncrement());
            }
        });
    }

    private static void consume(List<String> urls, String queue) throws Exception {
        withReconnect(urls, queue, channel -> {
            DeliverCallback onMessage = (_, message) -> {
                IO.println("received " + new String(message.getBody(), UTF_8));
                channel.basicAck(message.getEnvelope().getDeliveryTag(), false);
            };
            CompletableFuture<String> stopReason = new CompletableFuture<>();

            channel.basicQos(PREFETCH);
            channel.basicConsume(queue, false, onMessage,
                    _ -> stopReason.complete("the server cancelled the consumer"),
                    (_, signal) -> stopReason.complete(signal.getMessage()));

            throw new IOException(stopReason.join());
        });
    }

    /** Declares the durable queue and runs the work with a channel, on one node after another, until it succeeds. */
    private static void withReconnect(List<String> urls, String queue, Work work) throws Exception {
        for (int attempt = 0; ; attempt++) {
            ConnectionFactory factory = new ConnectionFactory();
            factory.setUri(urls.get(attempt % urls.size()));
            // The client's own recovery would not publish unconfirmed messages again.
            factory.setAutomaticRecoveryEnabled(false);

            try (Connection connection = factory.newConnection()) {
                Channel channel = connection.createChannel();
                channel.queueDeclare(queue, true, false, false, null);
                work.run(channel);
                return;
            } catch (IOException | TimeoutException | ShutdownSignalException error) {
                System.err.println("reconnecting: " + error);
                Thread.sleep(RECONNECT_DELAY_MS);
            }
        }
    }
}
