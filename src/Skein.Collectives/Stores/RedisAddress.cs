using System.Net;
using System.Security.Cryptography;
using Skein.Collectives.Connections;
using StackExchange.Redis;

namespace Skein.Collectives.Stores;

/// <summary>Parses the value of <c>SKEIN_REDIS_STORE</c>. No error quotes it, because it may contain a password.</summary>
/// <remarks>
/// The value is <c>redis://[USER[:PASSWORD]@]HOST[:PORT][/DATABASE]</c> with a percent-encoded password, or a connection string of
/// StackExchange.Redis. <c>rediss://</c> uses TLS with the system's certificate authorities, or with those of <c>?ssl_ca_certs=FILE</c>.
/// For Redis Cluster, name any node and no database. The user needs access to the keys <c>skein:*</c>, and permission to run scripts. Jobs
/// are separated by <c>SKEIN_JOB_ID</c>, or by the job ID of Slurm, torchrun or Open MPI.
/// </remarks>
internal static class RedisAddress
{
    private const int DefaultPort = 6379;

    // The name that redis-py gives this parameter.
    private const string AuthorityParameter = "?ssl_ca_certs=";

    /// <summary>Parses a <c>redis://</c> or <c>rediss://</c> URL, or a StackExchange.Redis connection string.</summary>
    /// <exception cref="RendezvousException">The text is neither.</exception>
    public static ConfigurationOptions Parse(string configuration)
    {
        ArgumentException.ThrowIfNullOrEmpty(configuration);
        string first = configuration.Split(',', '=')[0];
        if (first.Contains(":/", StringComparison.Ordinal)) return ParseUrl(configuration);
        try
        {
            var options = ConfigurationOptions.Parse(configuration);
            // The library takes user:password@host for a host name, which messages would show.
            if (options.EndPoints.OfType<DnsEndPoint>().Any(static server => Uri.CheckHostName(server.Host) == UriHostNameType.Unknown))
            {
                throw Invalid("has an invalid host name");
            }

            return options.EndPoints.Count > 0 ? options : throw Invalid("names no server");
        }
        catch (ArgumentException)
        {
            throw Invalid("is not a valid connection string");
        }
    }

    /// <summary>Lists the servers as <c>host:port</c>, for messages.</summary>
    public static string NameOf(ConfigurationOptions options) => string.Join(", ", options.EndPoints.Select(static server => server switch
    {
        DnsEndPoint dns => AuthenticatedConnection.Name(dns.Host, dns.Port == 0 ? DefaultPort : dns.Port),
        IPEndPoint ip => AuthenticatedConnection.Name(ip.Address.ToString(), ip.Port == 0 ? DefaultPort : ip.Port),
        _ => "an unknown address",
    }));

    private static ConfigurationOptions ParseUrl(string text)
    {
        if (!Uri.TryCreate(text, UriKind.Absolute, out Uri? url) || url.Host.Length == 0 || url.Fragment.Length > 0)
        {
            throw Invalid("is not a valid URL (percent-encode special characters in the password)");
        }

        if (url.Scheme is not ("redis" or "rediss")) throw Invalid($"has the unsupported scheme {url.Scheme}://");
        string[] credentials = [.. url.UserInfo.Split(':', 2).Select(Uri.UnescapeDataString)];
        var options = new ConfigurationOptions
        {
            EndPoints = { { url.IdnHost, url.Port > 0 ? url.Port : DefaultPort } },
            User = credentials[0].Length > 0 ? credentials[0] : null,
            Password = credentials is [_, var password] ? password : Environment.GetEnvironmentVariable("SKEIN_REDIS_PASSWORD"),
        };
        if (url.AbsolutePath.Trim('/') is { Length: > 0 } path)
        {
            options.DefaultDatabase = int.TryParse(path, NumberStyles.None, CultureInfo.InvariantCulture, out int database)
                ? database
                : throw Invalid("has a path that is not a database number");
        }

        if (url.Scheme == "rediss")
        {
            // Private authorities rarely publish revocation lists; redis-cli and HttpClient do not check them either.
            (options.Ssl, options.SslHost, options.CheckCertificateRevocation) = (true, url.IdnHost, false);
        }

        if (url.Query.Length > 0) TrustAuthority(options, url.Query);
        return options;
    }

    private static void TrustAuthority(ConfigurationOptions options, string query)
    {
        // Ignoring a parameter could silently drop a security setting.
        if (!options.Ssl || !query.StartsWith(AuthorityParameter, StringComparison.Ordinal) || query.Contains('&'))
        {
            throw Invalid($"has an unsupported parameter (only rediss:// takes one, {AuthorityParameter}FILE)");
        }

        string file = Uri.UnescapeDataString(query[AuthorityParameter.Length..]);
        try
        {
            options.TrustIssuer(file);
        }
        catch (Exception error) when (error is CryptographicException or IOException or UnauthorizedAccessException or ArgumentException)
        {
            throw new RendezvousException($"cannot read the CA certificate {file} named in SKEIN_REDIS_STORE: {error.Message}", error);
        }
    }

    private static RendezvousException Invalid(string problem) => new(
        $"SKEIN_REDIS_STORE {problem}; expected host:port with comma-separated options such as ssl=true, "
        + "or redis://USER@HOST:PORT/DATABASE (rediss:// for TLS)");
}
