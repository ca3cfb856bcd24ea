using System.Net;
using System.Text.RegularExpressions;
using k8s;
using k8s.Authentication;
using k8s.Exceptions;
using k8s.KubeConfigModels;
using YamlDotNet.RepresentationModel;

namespace Skein.Kubernetes;

/// <summary>
/// Creates the client of a kubeconfig's context, with the identity and route that kubectl would use. The client library ignores token
/// files, proxies and impersonation, and starts credential plugins differently.
/// </summary>
/// <param name="context">The context.</param>
/// <param name="cluster">Its cluster, and the file that defines it.</param>
/// <param name="user">Its user, and the file that defines it; null for none.</param>
internal sealed partial class KubeContext(Context context, (Cluster Entry, string File) cluster, (User Entry, string File)? user)
{
    public string Name => context.Name;

    public string? Namespace => context.ContextDetails.Namespace;

    /// <summary>Reads the credentials, which may run a plugin. Call it once.</summary>
    /// <exception cref="KubeConfigException">An entry is invalid or not supported.</exception>
    public k8s.Kubernetes Connect()
    {
        ClusterEndpoint endpoint = cluster.Entry.ClusterEndpoint;
        endpoint.CertificateAuthority = Beside(cluster.File, endpoint.CertificateAuthority);
        UserCredentials credentials = user?.Entry.UserCredentials ?? new UserCredentials();
        string? tokenFile = Beside(user?.File, UserField("tokenFile"));
        if (tokenFile is not null) credentials.Token = File.ReadAllText(tokenFile).Trim();
        credentials.ClientCertificateData ??= Content(credentials.ClientCertificate);
        credentials.ClientKeyData ??= Content(credentials.ClientKey);
        credentials.ClientCertificate = credentials.ClientKey = null;
        if (!string.IsNullOrEmpty(credentials.Token)) credentials.ExternalExecution = null;
        if (credentials.ExternalExecution is { Command: { } command } plugin)
        {
            if (Path.GetFileName(command) != command) plugin.Command = Beside(user?.File, command);
            plugin.Arguments = [.. (plugin.Arguments ?? []).Select(Quote)];
        }

        // Behind kubectl proxy, a user has no credentials.
        if (credentials is { Token: null or "", UserName: null, ClientCertificateData: null, AuthProvider: null, ExternalExecution: null })
        {
            context.ContextDetails.User = null;
        }

        User[] users = user is { } known ? [known.Entry] : [];
        var config = KubernetesClientConfiguration.BuildConfigFromConfigObject(
            new K8SConfiguration { Contexts = [context], Clusters = [cluster.Entry], Users = users }, Name);
        config.ClientCertificateData ??= credentials.ClientCertificateData;
        config.ClientCertificateKeyData ??= credentials.ClientKeyData;
        if (tokenFile is not null) config.TokenProvider = new TokenFileAuth(tokenFile);
        if (Field(cluster.File, "cluster", cluster.Entry.Name, "proxy-url") is { } address)
        {
            WebProxy proxy = CreateProxy(address);
            config.FirstMessageHandlerSetup = handler => handler.Proxy = proxy;
        }

        (string Header, string? Value)[] identity = Impersonation(credentials);
        var client = new k8s.Kubernetes(config);
        foreach ((string header, string? value) in identity.Where(static entry => !string.IsNullOrEmpty(entry.Value)))
        {
            client.HttpClient.DefaultRequestHeaders.Add(header, value);
        }

        return client;
    }

    // A path is relative to the file that names it.
    private static string? Beside(string? file, string? path) =>
        string.IsNullOrEmpty(path) ? null : Path.GetFullPath(path, Path.GetDirectoryName(file)!);

    // The client joins the arguments with spaces, and Process splits them again by the rules of Windows.
    private static string Quote(string argument) =>
        $"\"{BackslashesBeforeQuote().Replace(argument, "$1$1").Replace("\"", "\\\"", StringComparison.Ordinal)}\"";

    [GeneratedRegex(@"(\\+)(?=""|\z)")]
    private static partial Regex BackslashesBeforeQuote();

    private static WebProxy CreateProxy(string address)
    {
        if (!Uri.TryCreate(address, UriKind.Absolute, out Uri? url) || url.Scheme is not ("http" or "https" or "socks5"))
        {
            throw new KubeConfigException("its proxy-url is not an http, https or socks5 URL");
        }

        // Without the password, which would appear in the errors of the proxy.
        return new WebProxy($"{url.Scheme}://{url.Authority}")
        {
            Credentials = url.UserInfo.Split(':', 2) is [var name, var password]
                ? new NetworkCredential(Uri.UnescapeDataString(name), Uri.UnescapeDataString(password))
                : null,
        };
    }

    /// <summary>Returns a field that the client's model lacks; null if it is absent or empty.</summary>
    private static string? Field(string file, string kind, string name, string field)
    {
        var yaml = new YamlStream();
        using (StreamReader reader = File.OpenText(file)) yaml.Load(reader);
        YamlNode entry = ((YamlSequenceNode)yaml.Documents[0].RootNode[$"{kind}s"]).First(item => $"{Child(item, "name")}" == name);
        return Child(Child(entry, kind), field) is YamlScalarNode { Value: { Length: > 0 } value } ? value : null;

        static YamlNode? Child(YamlNode? node, string key) =>
            node is YamlMappingNode map && map.Children.TryGetValue(key, out YamlNode? child) ? child : null;
    }

    private string? UserField(string field) => user is { } known ? Field(known.File, "user", known.Entry.Name, field) : null;

    private string? Content(string? path) => Beside(user?.File, path) is { } file ? Convert.ToBase64String(File.ReadAllBytes(file)) : null;

    private (string Header, string? Value)[] Impersonation(UserCredentials credentials)
    {
        // HttpClient would join repeated headers, which the API server reads as one group.
        string[] groups = [.. credentials.ImpersonateGroups ?? []];
        return groups.Length > 1 || credentials.ImpersonateUserExtra is { Count: > 0 }
            ? throw new KubeConfigException("Skein can impersonate a user with one of 'as-groups' at most, and without 'as-user-extra'")
            :
            [
                ("Impersonate-User", credentials.Impersonate), ("Impersonate-Uid", UserField("as-uid")),
                ("Impersonate-Group", groups.FirstOrDefault()),
            ];
    }
}
