import com.rabbitmq.client.amqp.ConnectionSettings;
import com.rabbitmq.client.amqp.Publisher;
import com.rabbitmq.client.amqp.impl.AmqpEnvironmentBuilder;
import java.security.cert.CertificateFactory;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

// Logs in with RabbitMQ's Java client, and publishes one message as `admin`. See test_logins.py for the arguments.

// Longer than the lifetime of a token. The client refreshes its token by itself.
final Duration TOKEN_WAIT = Duration.ofSeconds(21);
final char[] STORE_PASSWORD = "admin".toCharArray();

void main(String[] arguments) throws Exception {
    var method = arguments[0];

    try (var environment = new AmqpEnvironmentBuilder().build()) {
        var builder = environment.connectionBuilder().uri(arguments[1]);
        builder.recovery().activated(false);
        builder.tls().sslContext(tlsContext(method.equals("certificate") ? clientKeys() : null));

        switch (method) {
            case "password" -> builder.saslMechanism(ConnectionSettings.SASL_MECHANISM_PLAIN);
            case "certificate" -> builder.saslMechanism(ConnectionSettings.SASL_MECHANISM_EXTERNAL);
            case "token" -> builder.oauth2().tokenEndpointUri(arguments[2]).clientId("admin").clientSecret("unused");
        }
        var connection = builder.build();
        if (method.equals("token")) {
            Thread.sleep(TOKEN_WAIT);
        }

        connection.management().queue("logins").quorum().queue().declare();
        var publisher = connection.publisherBuilder().queue("logins").build();
        var status = new CompletableFuture<Publisher.Status>();
        var message = publisher.message("hello".getBytes()).userId("admin".getBytes());
        publisher.publish(message, outcome -> status.complete(outcome.status()));
        IO.println(status.get().name().toLowerCase(Locale.ROOT));
    }
}

SSLContext tlsContext(KeyManager[] keys) throws Exception {
    var authorities = KeyStore.getInstance("PKCS12");
    authorities.load(null, null);
    try (var file = new FileInputStream("ca.crt")) {
        authorities.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(file));
    }

    var trust = TrustManagerFactory.getInstance("PKIX");
    trust.init(authorities);

    var context = SSLContext.getInstance("TLS");
    context.init(keys, trust.getTrustManagers(), null);
    return context;
}

KeyManager[] clientKeys() throws Exception {
    var factory = KeyManagerFactory.getInstance("SunX509");
    factory.init(KeyStore.getInstance(new File("admin.p12"), STORE_PASSWORD), STORE_PASSWORD);
    return factory.getKeyManagers();
}
