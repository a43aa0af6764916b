package main

import (
	"context"
	"log"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	backlogMessages = 30_000
	directReplyTo   = "amq.rabbitmq.reply-to"
)

var (
	smallMessage = amqp.Publishing{DeliveryMode: amqp.Persistent, Body: make([]byte, 300)}
	largeMessage = amqp.Publishing{DeliveryMode: amqp.Persistent, Body: make([]byte, 1<<20)}
)

// confirms lets each connection wait for the confirm of a message before it sends the next.
func confirms(connections int) func(*bench) {
	return func(b *bench) {
		defer b.deleteQueue(b.createQueue())

		var publishers []func(context.Context)
		for range connections {
			channel := b.confirmingChannel()
			publishers = append(publishers, b.repeat(func() { awaitConfirm(b.publish(channel, smallMessage)) }))
		}
		b.measure(publishers...)
	}
}

// largeMessages counts the deliveries, while eight messages wait for their confirms.
func largeMessages(b *bench) {
	defer b.deleteQueue(b.createQueue())

	channel := b.confirmingChannel()
	unconfirmed := make(window, 8)
	publisher := unconfirmed.fill(func() {
		confirmation := b.publish(channel, largeMessage)
		go func() {
			awaitConfirm(confirmation)
			unconfirmed.release()
		}()
	})
	b.measure(publisher, b.worker(workers{prefetch: 8}))
}

// workers describes the consumers of a queue. Each has its own connection.
type workers struct {
	count    int
	prefetch int
	// The time between a delivery and its ack.
	job time.Duration
}

// drain lets workers take the messages of a backlog.
func drain(w workers) func(*bench) {
	return func(b *bench) {
		defer b.deleteQueue(b.createQueue())
		b.fillBacklog()

		var tasks []func(context.Context)
		for range w.count {
			tasks = append(tasks, b.worker(w))
		}
		b.measure(tasks...)
	}
}

func getAndAck(b *bench) {
	defer b.deleteQueue(b.createQueue())
	b.fillBacklog()

	channel := b.channel()
	b.measure(b.repeat(func() {
		delivery, found, err := channel.Get(b.name, false)
		check(err)
		if !found {
			log.Fatal("the queue is empty too early")
		}
		check(delivery.Ack(false))
	}))
}

func channelForEachPublish(b *bench) {
	defer b.deleteQueue(b.createQueue())

	connection := b.connect()
	b.measure(b.repeat(func() {
		channel := must(connection.Channel())
		b.publish(channel, smallMessage)
		check(channel.Close())
	}))
}

func declarationForEachPublish(b *bench) {
	defer b.deleteQueue(b.createQueue())

	channel := b.channel()
	b.measure(b.repeat(func() {
		b.declare(channel)
		b.publish(channel, smallMessage)
	}))
}

func connectionForEachPublish(b *bench) {
	defer b.deleteQueue(b.createQueue())

	b.measure(b.repeat(func() {
		connection := b.connect()
		b.publish(must(connection.Channel()), smallMessage)
		check(connection.Close())
	}))
}

// calls lets 32 callers send requests to one server, which answers with direct replies.
func calls(b *bench) {
	defer b.deleteQueue(b.createQueue())

	server := b.channel()
	requests := b.consume(server, 100)
	go func() {
		for request := range requests {
			check(server.Publish("", request.ReplyTo, false, false, amqp.Publishing{Body: request.Body}))
			check(request.Ack(false))
		}
	}()

	request := smallMessage
	request.ReplyTo = directReplyTo

	var callers []func(context.Context)
	for range 32 {
		channel := b.channel()
		replies := must(channel.Consume(directReplyTo, "", true, false, false, false, nil))
		callers = append(callers, b.repeat(func() {
			b.publish(channel, request)
			if _, isOpen := <-replies; !isOpen {
				log.Fatal("the broker has ended the consumer of replies")
			}
		}))
	}
	b.measure(callers...)
}

// worker returns a task that acks each message by itself, and counts it.
func (b *bench) worker(w workers) func(context.Context) {
	channel := b.channel()

	return func(ctx context.Context) {
		deliveries := b.consume(channel, w.prefetch)
		for ctx.Err() == nil {
			select {
			case <-ctx.Done():
			case delivery := <-deliveries:
				time.Sleep(w.job)
				check(delivery.Ack(false))
				b.complete()
			}
		}
	}
}

func (b *bench) consume(channel *amqp.Channel, prefetch int) <-chan amqp.Delivery {
	check(channel.Qos(prefetch, 0, false))
	return must(channel.Consume(b.name, "", false, false, false, false, nil))
}

func (b *bench) fillBacklog() {
	channel := b.confirmingChannel()

	var confirmations []*amqp.DeferredConfirmation
	for range backlogMessages {
		confirmations = append(confirmations, b.publish(channel, smallMessage))
	}
	for _, confirmation := range confirmations {
		awaitConfirm(confirmation)
	}
	b.completedMax = backlogMessages
}

// publish sends a message to the queue of the workload. The result is nil unless the channel has confirms.
func (b *bench) publish(channel *amqp.Channel, message amqp.Publishing) *amqp.DeferredConfirmation {
	return must(channel.PublishWithDeferredConfirm("", b.name, false, false, message))
}

func awaitConfirm(confirmation *amqp.DeferredConfirmation) {
	if !confirmation.Wait() {
		log.Fatal("the broker has refused a message")
	}
}

// createQueue returns the channel that it has used.
func (b *bench) createQueue() *amqp.Channel {
	channel := b.channel()
	b.declare(channel)
	return channel
}

// declare declares a durable queue without arguments, which is a classic queue.
func (b *bench) declare(channel *amqp.Channel) {
	must(channel.QueueDeclare(b.name, true, false, false, false, nil))
}

func (b *bench) deleteQueue(channel *amqp.Channel) {
	must(channel.QueueDelete(b.name, false, false, false))
}

func (b *bench) confirmingChannel() *amqp.Channel {
	channel := b.channel()
	check(channel.Confirm(false))
	return channel
}

// channel opens a channel on a new connection.
func (b *bench) channel() *amqp.Channel {
	return must(b.connect().Channel())
}

func (b *bench) connect() *amqp.Connection {
	return must(amqp.Dial("amqp://guest:guest@" + b.address))
}
