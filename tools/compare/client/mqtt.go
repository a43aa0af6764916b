package main

import (
	"fmt"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

// The longest time for sending a DISCONNECT packet, in milliseconds.
const disconnectTimeoutMs = 1_000

var reading = make([]byte, 60)

// A flow describes the messages of one publisher.
type flow struct {
	qos         byte
	subscribers int
	// The messages that the first subscriber has not received yet.
	inFlight int
}

// stream counts the deliveries to all subscribers.
func stream(f flow) func(*bench) {
	return func(b *bench) {
		unreceived := make(window, f.inFlight)

		for number := range f.subscribers {
			subscriber := b.connectDevice(fmt.Sprint("subscriber", number))
			await(subscriber.Subscribe(b.name, f.qos, func(mqtt.Client, mqtt.Message) {
				b.complete()
				if number == 0 {
					unreceived.release()
				}
			}))
		}

		publisher := b.connectDevice("publisher")
		b.measure(unreceived.fill(func() { publisher.Publish(b.name, f.qos, false, reading) }))
	}
}

func mqttConnectionForEachPublish(b *bench) {
	b.measure(b.repeat(func() {
		device := b.connectDevice("device")
		await(device.Publish(b.name, 0, false, reading))
		device.Disconnect(disconnectTimeoutMs)
	}))
}

// connectDevice begins a clean session. LavinMQ demands a user.
func (b *bench) connectDevice(id string) mqtt.Client {
	options := mqtt.NewClientOptions().AddBroker("tcp://" + b.address).SetClientID(id)
	options.SetUsername("guest").SetPassword("guest").SetAutoReconnect(false)

	client := mqtt.NewClient(options)
	await(client.Connect())
	return client
}

func await(token mqtt.Token) {
	token.Wait()
	check(token.Error())
}
