// The programs of test_logins.py and test_failover.py, with RabbitMQ's Go client. These tests describe the arguments.
package main

import (
	"log"
	"os"

	rmq "github.com/rabbitmq/rabbitmq-amqp-go-client/pkg/rabbitmqamqp"
)

func main() {
	switch arguments := os.Args[2:]; os.Args[1] {
	case "login":
		login(arguments[0], arguments[1], arguments[2])
	case "failover":
		failover(arguments[0], arguments[1:])
	}
}

// The client's own recovery would hide a closed connection, and it never tries another node.
func withoutRecovery() *rmq.AmqpConnOptions {
	return &rmq.AmqpConnOptions{RecoveryConfiguration: &rmq.RecoveryConfiguration{ActiveRecovery: false}}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
