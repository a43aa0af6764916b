"""Compares an MQTT server with the specifications and with Mosquitto."""
