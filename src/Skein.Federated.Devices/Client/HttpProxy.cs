using System.Net;

namespace Skein.Federated.Devices.Client;

/// <summary>Finds the proxy through which a device reaches its coordinator.</summary>
/// <remarks>
/// Edge devices use it too. Loopback addresses and the operator's commands never use a proxy.
/// <para>
/// Without <c>HTTPS_PROXY</c> and <c>ALL_PROXY</c>, the system's proxy is used. <c>NO_PROXY</c> lists hosts, domains and networks, such as
/// <c>10.0.0.0/8</c>.
/// </para>
/// </remarks>
internal static class HttpProxy
{
    public static string Exempt => Environment.GetEnvironmentVariable("no_proxy") ?? Environment.GetEnvironmentVariable("NO_PROXY") ?? "";

    /// <summary>Returns the proxy that the environment or the system names for a server; null to connect directly.</summary>
    public static WebProxy? For(Uri server)
    {
        IWebProxy system = HttpClient.DefaultProxy;
        if (IsDirect(server, Exempt) || system.IsBypassed(server) || system.GetProxy(server) is not { } address) return null;
        // Error messages quote the address, so it must not keep the password.
        return new(new Uri(address.GetComponents(UriComponents.SchemeAndServer, UriFormat.UriEscaped)))
        {
            Credentials = system.Credentials?.GetCredential(address, "Basic"),
        };
    }

    /// <summary>Whether a server is local or in a <c>NO_PROXY</c> list. Unlike curl, .NET knows no wildcards or networks there.</summary>
    public static bool IsDirect(Uri server, string exempt) => server.IsLoopback
        || exempt.Split([',', ' '], StringSplitOptions.RemoveEmptyEntries).Any(entry => entry == "*"
            || (IPNetwork.TryParse(entry, out IPNetwork network)
                ? IPAddress.TryParse(server.Host, out IPAddress? address) && network.Contains(address)
                : IsWithin(server.IdnHost, entry) || IsWithin($"{server.Host}:{server.Port}", entry)));

    private static bool IsWithin(string host, string domain) =>
        $".{host}".EndsWith($".{domain.TrimStart('*', '.')}", StringComparison.OrdinalIgnoreCase);
}
