services:
  included:
    image: probe
    command: [variable A]
    environment: {A: "${A}"}
