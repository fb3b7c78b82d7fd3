# The values that the scenario `apply` adds.
apply:
  secrets: [passwords]
  file: |
    [topics.orders]
    partitions = 2

    [users.shop]
    password_file = "/run/secrets/passwords/shop"

    [[acls]]
    user = "shop"
    producer = true
    topics = ["orders"]

    [schemas.orders-value]
    file = "order.avsc"
  extraFiles:
    order.avsc: '{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}'
