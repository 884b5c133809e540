import hashlib
import queue

from django.contrib.auth.decorators import login_required
from django.contrib.auth.views import LoginView
from django.http import HttpResponse, JsonResponse, StreamingHttpResponse
from django.shortcuts import redirect, render
from django.urls import path
from django.views.decorators.csrf import csrf_exempt

news = queue.Queue()
posts = []


@login_required
def home(request):
    if request.method == "POST":
        request.session["upload"] = hashlib.sha256(request.FILES["file"].read()).hexdigest()
        # This URL has the host name that the application sees.
        return redirect(request.build_absolute_uri("/?uploaded"))
    return render(request, "home.html", {"name": request.user.username, "upload": request.session.get("upload")})


def events(request):
    """The stream never ends, so a proxy that buffers it delivers nothing."""

    def stream():
        yield "data: first\n\n"
        while True:
            yield f"data: {news.get()}\n\n"

    return StreamingHttpResponse(stream(), content_type="text/event-stream")


@csrf_exempt
def unprotected(request):
    """Allows every origin, so only the proxy keeps other pages out."""
    if request.method == "POST":
        posts.append(request.headers.get("Origin"))
        news.put("second")
    cors = {"Access-Control-Allow-Origin": request.GET.get("origin", "*"), "Access-Control-Allow-Credentials": "true"}
    return JsonResponse({"posts": len(posts), "headers": dict(request.headers)}, headers=cors)


def cookie(request):
    response = HttpResponse()
    response.set_cookie("planted", "1", domain=request.GET["domain"])
    return response


urlpatterns = [
    path("", home),
    path("accounts/login/", LoginView.as_view()),
    path("cookie", cookie),
    path("events", events),
    path("unprotected", unprotected),
]
