package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"time"

	"github.com/Azure/go-amqp"
	rmq "github.com/rabbitmq/rabbitmq-amqp-go-client/pkg/rabbitmqamqp"
)

type token struct {
	Text      string `json:"access_token"`
	LifetimeS int    `json:"expires_in"`
}

func login(method, url, tokenURL string) {
	ctx := context.Background()
	options := withoutRecovery()
	options.TLSConfig = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "localhost"}
	options.TLSConfig.RootCAs.AppendCertsFromPEM(must(os.ReadFile("ca.crt")))

	refreshes := 0
	switch method {
	case "certificate":
		options.TLSConfig.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair("admin.crt", "admin.key"))}
		options.SASLType = amqp.SASLTypeExternal("")
	case "token":
		first := fetchToken(tokenURL)
		options.OAuth2Options = &rmq.OAuth2Options{Token: first.Text}
		refreshes = first.LifetimeS + 1
	}
	connection := must(rmq.Dial(ctx, url, options))

	for range refreshes {
		check(connection.RefreshToken(ctx, fetchToken(tokenURL).Text))
		time.Sleep(time.Second)
	}

	must(connection.Management().DeclareQueue(ctx, &rmq.QuorumQueueSpecification{Name: "logins"}))
	publisher := must(connection.NewPublisher(ctx, &rmq.QueueAddress{Queue: "logins"}, nil))
	message := rmq.NewMessage([]byte("hello"))
	message.Properties = &amqp.MessageProperties{UserID: []byte("admin")}

	fmt.Println(outcomeName(must(publisher.Publish(ctx, message)).Outcome))
	check(connection.Close(ctx))
}

func fetchToken(tokenURL string) (result token) {
	response := must(http.PostForm(tokenURL, nil))
	defer response.Body.Close()

	check(json.NewDecoder(response.Body).Decode(&result))
	return result
}
