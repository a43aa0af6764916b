// A Watermill application. Usage: app worker|publisher
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
)

const (
	topic = "tasks"
	pause = 20 * time.Millisecond
)

func main() {
	// Watermill accepts only one address.
	url, _, _ := strings.Cut(os.Getenv("AMQP_URLS"), ",")

	config := amqp.NewDurableQueueConfig(url)
	config.Publish.ConfirmDelivery = true
	logger := watermill.NewStdLogger(false, false)

	if os.Args[1] == "worker" {
		log.Fatal(work(config, logger))
	}
	log.Fatal(publish(config, logger))
}

func work(config amqp.Config, logger watermill.LoggerAdapter) error {
	subscriber, err := amqp.NewSubscriber(config, logger)
	if err != nil {
		return err
	}

	tasks, err := subscriber.Subscribe(context.Background(), topic)
	if err != nil {
		return err
	}
	fmt.Println("ready")

	for task := range tasks {
		fmt.Printf("ran %s\n", task.Payload)
		task.Ack()
	}
	return fmt.Errorf("the subscription to %q ended", topic)
}

func publish(config amqp.Config, logger watermill.LoggerAdapter) error {
	publisher, err := amqp.NewPublisher(config, logger)
	if err != nil {
		return err
	}

	for number := 1; ; number++ {
		task := message.NewMessage(watermill.NewUUID(), []byte(strconv.Itoa(number)))
		if err := publisher.Publish(topic, task); err != nil {
			fmt.Println("failed", number)
			log.Print(err)
		} else {
			fmt.Println("confirmed", number)
		}

		time.Sleep(pause)
	}
}
