import os

wsgi_app = "greeter:app"
bind = f"{os.environ.get('ADDRESS', '127.0.0.1')}:{os.environ.get('PORT', '8080')}"
workers = 2
worker_class = "uvicorn_worker.UvicornWorker"
# The workers share one import. Each connects to Quorate when it starts.
preload_app = True
# A caller must be the one to close an idle connection, or its next request could meet a closed one.
keepalive = 120
# Several instances on one machine would use the same socket file.
control_socket_disable = True
