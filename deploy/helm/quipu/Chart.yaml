apiVersion: v2
name: quipu
description: A distributed counter service that counts every increment with a request ID exactly once
type: application
version: 0.4.0
home: https://github.com/quipudb/quipu
