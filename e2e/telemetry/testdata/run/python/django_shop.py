import shop
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import include, path

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    INSTALLED_APPS=["django_prometheus"],
    MIDDLEWARE=[
        "django_prometheus.middleware.PrometheusBeforeMiddleware",
        "django_prometheus.middleware.PrometheusAfterMiddleware",
    ],
    ROOT_URLCONF=__name__,
    SECRET_KEY="only for tests",
)
app = get_wsgi_application()


def view(request: HttpRequest, handler: str) -> HttpResponse:
    body, status = shop.handle(handler)
    return HttpResponse(body, status=status)


urlpatterns = [
    path("orders", view, {"handler": "orders"}, name="orders"),
    path("errors", view, {"handler": "errors"}, name="errors"),
    path("", include("django_prometheus.urls")),
]
