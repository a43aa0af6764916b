import com.rabbitmq.client.amqp.AmqpException;
import com.rabbitmq.client.amqp.BackOffDelayPolicy;
import com.rabbitmq.client.amqp.Consumer;
import com.rabbitmq.client.amqp.Message;
import com.rabbitmq.client.amqp.Publisher;
import com.rabbitmq.client.amqp.impl.AmqpEnvironmentBuilder;

// Publishes and consumes with RabbitMQ's Java client, which reconnects by itself. See test_failover.py for the arguments.

final Duration PUBLISH_PAUSE = Duration.ofMillis(2);
// The consumer is slower than the publisher, so that the queue is often full.
final Duration WORK_TIME = Duration.ofMillis(10);
final Duration RECONNECT_DELAY = Duration.ofMillis(500);

void main(String[] arguments) throws InterruptedException {
    var queue = arguments[0];
    var urls = Arrays.copyOfRange(arguments, 1, arguments.length);

    var builder = new AmqpEnvironmentBuilder().build().connectionBuilder().uris(urls);
    builder.recovery().backOffDelayPolicy(BackOffDelayPolicy.fixed(RECONNECT_DELAY));
    var connection = builder.build();

    connection.consumerBuilder().queue(queue).initialCredits(10).messageHandler(this::consume).build();
    var publisher = connection.publisherBuilder().queue(queue).build();

    for (int number = 1; ; number++) {
        publish(publisher, String.valueOf(number));
        Thread.sleep(PUBLISH_PAUSE);
    }
}

void publish(Publisher publisher, String number) throws InterruptedException {
    try {
        publisher.publish(publisher.message(number.getBytes()), outcome -> IO.println(outcomeName(outcome) + " " + number));
    } catch (AmqpException _) {
        IO.println("unknown " + number);
        Thread.sleep(RECONNECT_DELAY);
    }
}

String outcomeName(Publisher.Context outcome) {
    return switch (outcome.status()) {
        case ACCEPTED -> "accepted";
        case RELEASED -> "released";
        // The client also reports this status if the connection fails before the outcome arrives.
        case REJECTED -> outcome.failureCause() instanceof AmqpException.AmqpMessageRejectedException ? "rejected" : "unknown";
    };
}

void consume(Consumer.Context context, Message message) {
    LockSupport.parkNanos(WORK_TIME.toNanos());
    IO.println("received " + new String(message.body()));
    context.accept();
}
