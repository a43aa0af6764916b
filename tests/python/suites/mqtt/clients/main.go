// The client of test_failover.py in Paho for Go, with MQTT 3.1.1. Usage: client PASSWORD HOST:PORT...
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

const topic = "failover/go"

func main() {
	options := mqtt.NewClientOptions().SetClientID("paho-go").SetCleanSession(false).SetProtocolVersion(4)
	options.SetUsername("admin").SetPassword(os.Args[1]).SetMaxReconnectInterval(time.Second)
	for _, address := range os.Args[2:] {
		options.AddBroker(address)
	}

	client := mqtt.NewClient(options)
	must(client.Connect())
	must(client.Subscribe(topic, 1, func(_ mqtt.Client, message mqtt.Message) {
		fmt.Printf("received %s\n", message.Payload())
	}))

	for number := 0; ; number++ {
		token := client.Publish(topic, 1, false, strconv.Itoa(number))
		if token.WaitTimeout(2*time.Second) && token.Error() == nil {
			fmt.Println("confirmed", number)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func must(token mqtt.Token) {
	if token.Wait(); token.Error() != nil {
		log.Fatal(token.Error())
	}
}
