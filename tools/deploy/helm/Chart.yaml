apiVersion: v2
name: ringscrape
description: Scrapes Prometheus metrics and forwards them by remote write
type: application
version: 0.3.0
appVersion: 0.3.0
