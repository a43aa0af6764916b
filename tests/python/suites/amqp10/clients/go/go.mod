module client

go 1.27

require (
	github.com/Azure/go-amqp v1.8.0
	github.com/rabbitmq/rabbitmq-amqp-go-client v1.3.0
)

require (
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/google/uuid v1.6.0 // indirect
	github.com/gorilla/websocket v1.5.3 // indirect
	go.opentelemetry.io/otel v1.48.0 // indirect
	go.opentelemetry.io/otel/metric v1.48.0 // indirect
)
