# One service defines the volumes. Two others mount them with `volumes_from`, and so run on its node.
services:
  home-volume:
    build: {context: "${BASE:?run examples/prepare first}", target: os}
    image: wharfie-example/os
    init: true
    volumes:
      - home:/home
      - /srv/scratch
  writer:
    image: wharfie-example/os
    build: {context: "${BASE:?run examples/prepare first}", target: os}
    init: true
    volumes_from: [home-volume]
    command: [sh, -c, "echo written by writer >/home/note; echo scratch >/srv/scratch/note; tail -f /dev/null"]
  reader:
    image: wharfie-example/os
    build: {context: "${BASE:?run examples/prepare first}", target: os}
    init: true
    volumes_from: ["home-volume:ro"]
volumes:
  home:
