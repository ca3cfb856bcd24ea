using System.Collections.Concurrent;
using System.Net;
using System.Net.Sockets;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using System.Text;
using Skein.Federated.Devices.Client;
using Skein.Federated.Server;
using Skein.TestKit;
using static Skein.Federated.Tests.Devices.LocalFederation;

namespace Skein.Federated.Tests.Devices;

/// <summary>A federation behind a company's proxy, with certificates of its authority.</summary>
public sealed class CompanyNetworkTests : IDisposable
{
    // Only the test's proxy knows this name.
    private const string Host = "coordinator.invalid";

    private static readonly DateTimeOffset Now = TimeProvider.System.GetUtcNow();

    private readonly LocalFederation federation = new();
    private readonly IWebProxy systemProxy = HttpClient.DefaultProxy;
    private readonly TcpListener proxy = new(IPAddress.Loopback, 0);
    private readonly ConcurrentQueue<string> tunnels = [];
    private readonly X509Certificate2 root = Issue("Root", null, isAuthority: true);

    public void Dispose()
    {
        HttpClient.DefaultProxy = systemProxy;
        proxy.Dispose();
        root.Dispose();
        federation.Dispose();
    }

    [Theory]
    [InlineData("https://127.0.0.1:7443", "", true)]
    [InlineData("https://localhost", "", true)]
    [InlineData("https://a.corp.example", "", false)]
    [InlineData("https://a.corp.example", "*", true)]
    [InlineData("https://a.corp.example", "other, CORP.example", true)]
    [InlineData("https://a.corp.example", "*.corp.example", true)]
    [InlineData("https://acorp.example", "corp.example", false)]
    [InlineData("https://corp.example:7443", "corp.example:7443", true)]
    [InlineData("https://corp.example:7443", "corp.example:443", false)]
    [InlineData("https://192.0.2.7", "192.0.2.0/24", true)]
    [InlineData("https://192.0.2.7", "192.0.2.128/25", false)]
    public void Local_and_exempt_servers_bypass_the_proxy(string server, string exempt, bool isDirect) =>
        Assert.Equal(isDirect, HttpProxy.IsDirect(new(server), exempt));

    [Fact, Trait("Tier", "Full")]
    public async Task A_site_behind_a_proxy_trusts_the_authority_across_a_renewal()
    {
        FederatedServerOptions options = federation.Options(rounds: 1, clients: 1);
        StartProxy(options.Listen, "secret");
        HashSet<string> presented = [];
        for (int start = 0; start < 2; start++)
        {
            await using var server = await FederatedServer.StartAsync(Line(), SquaredError, WithNewCertificate(options));
            using var admin = new FederatedOperator(options.State);
            Assert.Equal(start, (await admin.ReadDevicesAsync()).Count);
            Task rounds = RoundsOfAsync(server);
            // A daily limit makes the device open its own sockets.
            Assert.Equal(1, await TrainAsync(Site(server) with { MaxBytesPerDay = start == 0 ? null : 1 << 30 }, 4, label: 5), 1e-5);
            await rounds;
            Assert.True(presented.Add(server.Fingerprint));
        }

        Assert.Equal([$"CONNECT {Host}:443 HTTP/1.1"], tunnels.Distinct());
    }

    [Fact, Trait("Tier", "Full")]
    public async Task A_wrong_password_name_or_authority_is_refused_at_once()
    {
        FederatedServerOptions options = WithNewCertificate(federation.Options(rounds: 1, clients: 1));
        await using var server = await FederatedServer.StartAsync(Line(), SquaredError, options);
        StartProxy(server.Endpoint, "mistyped");
        FederatedException denied = await RefusedAsync(Site(server), "proxy 127.0.0.1…407…HTTPS_PROXY");
        Assert.DoesNotContain("mistyped", denied.ToString(), StringComparison.Ordinal);

        HttpClient.DefaultProxy.Credentials = new NetworkCredential("site", "secret");
        await RefusedAsync(Site(server) with { Server = new($"https://{server.Endpoint}") }, "not trusted…name 127.0.0.1");
        using X509Certificate2 other = Issue("Root", null, isAuthority: true);
        await RefusedAsync(Site(server) with { CertificateAuthority = Write("other.pem", other.ExportCertificatePem()) }, "other.pem");

        static async Task<FederatedException> RefusedAsync(FederatedClientOptions site, string message)
        {
            var error = await Assert.ThrowsAsync<FederatedException>(() => TrainAsync(site, 4, 5));
            MessageAssert.Names(message, error.Message);
            return error;
        }
    }

    [Fact]
    public void An_unusable_certificate_is_refused_before_the_start()
    {
        FederatedServerOptions options = WithNewCertificate(federation.Options(rounds: 1, clients: 1));
        Refused(options with { Certificate = null }, "--certificate-key requires --certificate");
        Refused(options with { Certificate = options.CertificateKey }, "key.pem holds no certificate");
        Refused(options with { CertificateKey = Write("root.key", KeyOf(root)) }, "root.key…chain.pem…--certificate-key");
        Refused(WithNewCertificate(options, days: -1), "chain.pem is valid only…renew");

        static void Refused(FederatedServerOptions options, string message) =>
            MessageAssert.Names(message, Assert.Throws<FederatedException>(() => FederatedServer.Validate(options)).Message);
    }

    private static string KeyOf(X509Certificate2 certificate) => certificate.GetECDsaPrivateKey()!.ExportPkcs8PrivateKeyPem();

    private static X509Certificate2 Issue(string name, X509Certificate2? issuer, bool isAuthority, int days = 2)
    {
        using var key = ECDsa.Create(ECCurve.NamedCurves.nistP256);
        var request = new CertificateRequest($"CN={name}", key, HashAlgorithmName.SHA256);
        var names = new SubjectAlternativeNameBuilder();
        names.AddDnsName(name);
        request.CertificateExtensions.Add(isAuthority ? X509BasicConstraintsExtension.CreateForCertificateAuthority() : names.Build());
        if (issuer is null) return request.CreateSelfSigned(Now.AddDays(-2), Now.AddDays(days));
        using X509Certificate2 issued = request.Create(issuer, Now.AddDays(-2), Now.AddDays(days), Guid.NewGuid().ToByteArray());
        return issued.CopyWithPrivateKey(key);
    }

    private FederatedServerOptions WithNewCertificate(FederatedServerOptions options, int days = 1)
    {
        using X509Certificate2 middle = Issue("Intermediate", root, isAuthority: true), own = Issue(Host, middle, isAuthority: false, days);
        string chain = Write("chain.pem", $"{own.ExportCertificatePem()}\r\n{middle.ExportCertificatePem()}");
        return options with { Certificate = chain, CertificateKey = Write("key.pem", KeyOf(own)) };
    }

    private FederatedClientOptions Site(FederatedServer server) => federation.DeviceOptions(server, 0) with
    {
        Server = new($"https://{Host}"),
        ServerCertificate = null,
        CertificateAuthority = Write("root.pem", root.ExportCertificatePem()),
    };

    private string Write(string name, string text)
    {
        string path = Path.Combine(federation.Folder, name);
        File.WriteAllText(path, text);
        return path;
    }

    private void StartProxy(IPEndPoint coordinator, string password)
    {
        Assert.SkipWhen(HttpProxy.IsDirect(new($"https://{Host}"), HttpProxy.Exempt), "NO_PROXY exempts every host");
        proxy.Start();
        HttpClient.DefaultProxy =
            new WebProxy($"http://site:{password}@{proxy.LocalEndpoint}") { Credentials = new NetworkCredential("site", password) };
        _ = Task.Run(async () =>
        {
            while (true) _ = TunnelAsync(await proxy.AcceptSocketAsync(), coordinator);
        });
    }

    private async Task TunnelAsync(Socket socket, IPEndPoint coordinator)
    {
        await using var site = new NetworkStream(socket, ownsSocket: true);
        using var reader = new StreamReader(site, Encoding.ASCII);
        List<string> head = [];
        while (await reader.ReadLineAsync() is [_, ..] line) head.Add(line);
        tunnels.Enqueue(head[0]);
        bool isAllowed = head.Contains($"Proxy-Authorization: Basic {Convert.ToBase64String("site:secret"u8)}");
        string status = isAllowed ? "200 OK" : "407 Denied\r\nProxy-Authenticate: Basic\r\nContent-Length: 0\r\nConnection: close";
        await site.WriteAsync(Encoding.ASCII.GetBytes($"HTTP/1.1 {status}\r\n\r\n"));
        if (!isAllowed) return;
        using var onward = new TcpClient();
        await onward.ConnectAsync(coordinator);
        await Task.WhenAny(site.CopyToAsync(onward.GetStream()), onward.GetStream().CopyToAsync(site));
    }
}
