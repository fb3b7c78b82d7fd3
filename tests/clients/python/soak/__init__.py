"""The parts of the soak test, which `confluent_kafka_soak.py` runs."""
