package main

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	rmq "github.com/rabbitmq/rabbitmq-amqp-go-client/pkg/rabbitmqamqp"
)

const (
	messagesInFlight = 8
	publishPause     = 10 * time.Millisecond
	// The consumer is slower than the publishers, so that the queue is often full.
	workTime       = 5 * time.Millisecond
	reconnectDelay = 500 * time.Millisecond
)

var lastNumber atomic.Int64

func failover(queue string, urls []string) {
	for attempt := 0; ; attempt++ {
		log.Print("reconnecting: ", exchangeMessages(queue, urls[attempt%len(urls)]))
		time.Sleep(reconnectDelay)
	}
}

// exchangeMessages publishes and consumes on one connection, until either fails.
func exchangeMessages(queue, url string) error {
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)

	connection, err := rmq.Dial(ctx, url, withoutRecovery())
	if err != nil {
		return err
	}
	defer connection.Close(ctx)

	consumer, err := connection.NewConsumer(ctx, queue, &rmq.ConsumerOptions{InitialCredits: 10})
	if err != nil {
		return err
	}
	publisher, err := connection.NewPublisher(ctx, &rmq.QueueAddress{Queue: queue}, nil)
	if err != nil {
		return err
	}

	var tasks sync.WaitGroup
	tasks.Go(func() { fail(consume(ctx, consumer)) })
	for range messagesInFlight {
		tasks.Go(func() { fail(publish(ctx, publisher)) })
	}
	tasks.Wait()
	return context.Cause(ctx)
}

func publish(ctx context.Context, publisher *rmq.Publisher) error {
	for {
		number := strconv.FormatInt(lastNumber.Add(1), 10)
		result, err := publisher.Publish(ctx, rmq.NewMessage([]byte(number)))
		if err != nil {
			fmt.Println("unknown", number)
			return err
		}

		fmt.Println(outcomeName(result.Outcome), number)
		time.Sleep(publishPause)
	}
}

func consume(ctx context.Context, consumer *rmq.Consumer) error {
	for {
		delivery, err := consumer.Receive(ctx)
		if err != nil {
			return err
		}

		time.Sleep(workTime)
		fmt.Println("received", string(delivery.Message().GetData()))
		if err := delivery.Accept(ctx); err != nil {
			return err
		}
	}
}

func outcomeName(outcome rmq.DeliveryState) string {
	switch outcome.(type) {
	case *rmq.StateAccepted:
		return "accepted"
	case *rmq.StateRejected:
		return "rejected"
	case *rmq.StateReleased:
		return "released"
	default:
		return "unknown"
	}
}
