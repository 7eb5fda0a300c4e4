"""Tests the Kafka port with kcat, confluent-kafka and kafka-python. Needs Debian's package kcat."""
