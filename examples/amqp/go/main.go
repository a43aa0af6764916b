// Publishes or consumes numbered messages, and continues on another node when its connection fails.
package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	usage          = "usage: example publish QUEUE COUNT URL... | consume QUEUE URL..."
	reconnectDelay = 500 * time.Millisecond
	prefetch       = 100 // The most messages that the consumer holds without an ack.
)

func main() {
	args := os.Args[1:]

	switch {
	case len(args) >= 4 && args[0] == "publish":
		count, err := strconv.Atoi(args[2])
		if err != nil {
			log.Fatal(usage)
		}
		publish(args[3:], args[1], count)
	case len(args) >= 3 && args[0] == "consume":
		consume(args[2:], args[1])
	default:
		log.Fatal(usage)
	}
}

func publish(urls []string, queue string, count int) {
	// This number outlives the connection, so an unconfirmed message is published again.
	next := 1

	withReconnect(urls, queue, func(channel *amqp.Channel) error {
		if err := channel.Confirm(false); err != nil {
			return err
		}

		for ; next <= count; next++ {
			message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: []byte(strconv.Itoa(next))}
			confirm, err := channel.PublishWithDeferredConfirm("", queue, false, false, message)
			if err != nil {
				return err
			}
			if !confirm.Wait() {
				return errors.New("the message was not confirmed")
			}
			fmt.Println("confirmed", next)
		}
		return nil
	})
}

func consume(urls []string, queue string) {
	withReconnect(urls, queue, func(channel *amqp.Channel) error {
		if err := channel.Qos(prefetch, 0, false); err != nil {
			return err
		}
		deliveries, err := channel.Consume(queue, "", false, false, false, false, nil)
		if err != nil {
			return err
		}

		for delivery := range deliveries {
			fmt.Println("received", string(delivery.Body))
			if err := delivery.Ack(false); err != nil {
				return err
			}
		}
		return errors.New("the deliveries have stopped")
	})
}

// withReconnect calls work with a channel to one node after another, until it succeeds.
func withReconnect(urls []string, queue string, work func(*amqp.Channel) error) {
	for attempt := 0; ; attempt++ {
		err := withChannel(urls[attempt%len(urls)], queue, work)
		if err == nil {
			return
		}

		log.Println("reconnecting:", err)
		time.Sleep(reconnectDelay)
	}
}

// withChannel connects to one node, declares the durable queue, and calls work.
func withChannel(url, queue string, work func(*amqp.Channel) error) error {
	connection, err := amqp.Dial(url)
	if err != nil {
		return err
	}
	defer connection.Close()

	channel, err := connection.Channel()
	if err != nil {
		return err
	}
	if _, err := channel.QueueDeclare(queue, true, false, false, false, nil); err != nil {
		return err
	}

	return work(channel)
}
