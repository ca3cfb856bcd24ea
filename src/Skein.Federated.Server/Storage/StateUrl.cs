using System.Collections.Specialized;
using System.Net;
using System.Web;

namespace Skein.Federated.Server.Storage;

/// <summary>A coordinator's state given as a URL. No message quotes the URL, which could hold a password. Immutable.</summary>
internal sealed class StateUrl
{
    /// <summary>The forms that a state may have, for messages.</summary>
    public const string Forms =
        "a folder, memory:, redis[s]://[USER@]HOST:PORT/NAME or postgres[ql]://USER@HOST:PORT/DATABASE/NAME";

    private readonly Uri url;
    private readonly NameValueCollection query;

    private StateUrl(Uri url) => (this.url, query) = (url, HttpUtility.ParseQueryString(url.Query));

    /// <summary>The scheme, in lower case.</summary>
    public string Scheme => url.Scheme;

    /// <summary>True for Redis, false for PostgreSQL.</summary>
    public bool IsRedis => Scheme is "redis" or "rediss";

    /// <summary>The server's name or address.</summary>
    public string Host => url.IdnHost;

    /// <summary>The server's port.</summary>
    public int Port => url.IsDefaultPort ? (IsRedis ? 6379 : 5432) : url.Port;

    /// <summary>True if connections to the server do not leave this host.</summary>
    public bool IsLocal => url.IsLoopback || (IPAddress.TryParse(Host, out IPAddress? address) && IPAddress.IsLoopback(address));

    /// <summary>The user; null if none is given.</summary>
    public string? User => url.UserInfo.Length > 0 ? Uri.UnescapeDataString(url.UserInfo) : null;

    /// <summary>The path, without slashes at either end.</summary>
    public string Path => url.AbsolutePath.Trim('/');

    /// <summary>The server as messages name it.</summary>
    public string Server => $"the {(IsRedis ? "Redis" : "PostgreSQL")} server at {url.Host}:{Port}";

    /// <summary>Returns a query parameter; null if it is not given.</summary>
    public string? this[string parameter] => query[parameter];

    /// <summary>Tells whether the state is meant as a URL, valid or not.</summary>
    public static bool IsUrl(string state) => state.Contains("://", StringComparison.Ordinal);

    /// <summary>Parses a state; returns null if it is not a URL.</summary>
    /// <exception cref="FederatedException">The scheme is not supported, or the URL is malformed or contains a password.</exception>
    public static StateUrl? Parse(string state)
    {
        if (!IsUrl(state)) return null;
        string scheme = state[..state.IndexOf("://", StringComparison.Ordinal)].ToLowerInvariant();
        if (scheme is not ("redis" or "rediss" or "postgres" or "postgresql"))
        {
            string named = Uri.CheckSchemeName(scheme) ? $"'{scheme}://'" : "this URL scheme";
            throw new FederatedException($"the coordinator's state cannot be kept in {named}: use {Forms}");
        }

        string secret = scheme.StartsWith('r') ? "SKEIN_REDIS_PASSWORD" : "PGPASSWORD or ~/.pgpass";
        // A password with an unescaped '/', '?' or '#' would be parsed as part of the path, query or fragment.
        if (!Uri.TryCreate(state, UriKind.Absolute, out Uri? url) || url.Host.Length == 0 || url.Fragment.Length > 0
            || (url.UserInfo.Length == 0 && !url.IsDefaultPort && url.PathAndQuery.Contains('@', StringComparison.Ordinal)))
        {
            throw new FederatedException($"the URL of the coordinator's state is malformed: use {Forms}, with the password in {secret}");
        }

        var parsed = new StateUrl(url);
        return url.UserInfo.Contains(':', StringComparison.Ordinal) || parsed["password"] is not null
            ? throw new FederatedException(
                $"the URL of the coordinator's state contains a password, which the process list shows to others: put it in {secret}")
            : parsed;
    }

    /// <summary>Refuses other query parameters, so that a misspelled security setting is never ignored.</summary>
    /// <exception cref="FederatedException">The URL has another parameter.</exception>
    public void AllowOnly(params string[] parameters)
    {
        foreach (string? given in query.AllKeys.Except(parameters))
        {
            throw new FederatedException(
                $"the {Scheme}:// URL of the coordinator's state has the unsupported parameter '{given}'; "
                + (parameters.Length > 0 ? $"supported: {string.Join(", ", parameters)}" : "for TLS, use rediss://"));
        }
    }
}
