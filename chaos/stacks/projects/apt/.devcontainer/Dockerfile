FROM localhost/node:1
RUN sudo apt-get update && sudo apt-get install -y tiny
