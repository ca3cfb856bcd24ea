using System.Security.Cryptography;
using System.Text;
using Microsoft.AspNetCore.Http;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>
/// Lets in who has the token, from the dashboard's own page or without any, and tells browsers to load nothing from elsewhere.
/// </summary>
internal sealed class DashboardGate(string token)
{
    private const string TokenName = "token";

    private readonly byte[] expected = Encoding.UTF8.GetBytes(token);

    /// <summary>Hands a request on, or answers that it is refused.</summary>
    public Task PassAsync(HttpContext context, RequestDelegate next)
    {
        HttpRequest request = context.Request;
        IHeaderDictionary headers = context.Response.Headers;
        headers.ContentSecurityPolicy =
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; "
            + "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
        headers.XContentTypeOptions = "nosniff";
        headers["Referrer-Policy"] = "no-referrer";
        headers["Cross-Origin-Resource-Policy"] = "same-origin";
        headers["Cross-Origin-Opener-Policy"] = "same-origin";
        headers.CacheControl = "no-store";
        // A name that somebody else's server gives out may lead here all the same.
        if (!IsOwn(request.Host))
        {
            return RefuseAsync(context, StatusCodes.Status403Forbidden, "the Host header does not match the dashboard's address");
        }

        if (IsOfOtherPage(request))
        {
            return RefuseAsync(context, StatusCodes.Status403Forbidden, "cross-origin requests to the dashboard are not allowed");
        }

        if (!HttpMethods.IsGet(request.Method) && !HttpMethods.IsHead(request.Method))
        {
            return RefuseAsync(context, StatusCodes.Status405MethodNotAllowed, "the dashboard is read-only: only GET and HEAD are allowed");
        }

        // Cookies do not know of ports: another dashboard has its own.
        string cookie = $"skein-{context.Connection.LocalPort}";
        if (Fits(request.Query[TokenName]))
        {
            context.Response.Cookies.Append(
                cookie, token, new CookieOptions { HttpOnly = true, SameSite = SameSiteMode.Strict, IsEssential = true });
            return next(context);
        }

        bool isKnown = Fits(request.Cookies[cookie])
            || (request.Headers.Authorization.ToString() is ['B', 'e', 'a', 'r', 'e', 'r', ' ', .. var given] && Fits(given));
        return isKnown
            ? next(context)
            : RefuseAsync(
                context, StatusCodes.Status401Unauthorized,
                "the token is missing or wrong: open the URL that skein dashboard printed");
    }

    /// <summary>Returns whether a request names an address or this machine.</summary>
    public static bool IsOwn(HostString host) =>
        host.Host is "localhost" || IPAddress.TryParse(host.Host, out _)
        || host.Host.Equals(Environment.MachineName, StringComparison.OrdinalIgnoreCase);

    private static bool IsOfOtherPage(HttpRequest request)
    {
        string origin = request.Headers.Origin.ToString(), site = request.Headers["Sec-Fetch-Site"].ToString();
        if (origin.Length > 0 && origin != $"{request.Scheme}://{request.Host}") return true;
        // A link with the token may stand anywhere.
        return site is not ("" or "same-origin" or "none") && request.Headers["Sec-Fetch-Mode"] != "navigate";
    }

    private bool Fits(string? given) =>
        given is not null && CryptographicOperations.FixedTimeEquals(Encoding.UTF8.GetBytes(given), expected);

    /// <summary>Answers with an error status and one line of text.</summary>
    public static Task RefuseAsync(HttpContext context, int status, string reason)
    {
        context.Response.StatusCode = status;
        context.Response.ContentType = "text/plain; charset=utf-8";
        return context.Response.WriteAsync($"skein: {reason}\n");
    }
}
