services:
  page:
    image: stock/base
    init: true
    ports: ["8090:80"]
