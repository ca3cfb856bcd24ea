using System.Net;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using Skein.Collectives.Stores;
using StackExchange.Redis;

namespace Skein.Collectives.Tests.Rendezvous;

public sealed class RedisAddressTests
{
    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(1);

    [Theory]
    [InlineData("redis://:p@host", "host:6379", null, "p", null, false)]
    [InlineData("REDISS://me:p%40ss%2C:=@host:6380/3", "host:6380", "me", "p@ss,:=", 3, true)]
    [InlineData("rediss://me:p,q@[::1]:7000/", "[::1]:7000", "me", "p,q", null, true)]
    [InlineData("a:1,b,user=me,password=x:/y,ssl=true", "a:1, b:6379", "me", "x:/y", null, true)]
    public void URLs_and_connection_strings_are_parsed(string text, string servers, string? user, string password, int? database, bool tls)
    {
        ConfigurationOptions options = RedisAddress.Parse(text);
        Assert.Equal(
            (servers, user, password, database, tls),
            (RedisAddress.NameOf(options), options.User, options.Password, options.DefaultDatabase, options.Ssl));
    }

    [Theory]
    [InlineData("valkey://me:hunter2@host")]
    [InlineData("redis://me:hunter2@host/name")]
    [InlineData("redis://me:hunter2/x@host")]
    [InlineData("redis://me:12#hunter2@host")]
    [InlineData("redis://host?password=hunter2")]
    [InlineData("rediss://me:hunter2@host?ssl_cert_reqs=none")]
    [InlineData("rediss://me:hunter2@host?ssl_ca_certs=/no/such/file")]
    [InlineData("me:hunter2@host:6379")]
    [InlineData("hunter2@host")]
    public void An_invalid_address_is_refused_without_showing_the_password(string text) =>
        Assert.DoesNotContain("hunter2", Assert.Throws<RendezvousException>(() => RedisAddress.Parse(text)).ToString());

    [Fact]
    public void Printed_options_hide_the_address()
    {
        string text = new ProcessGroupOptions { Rank = 3, RedisStore = "host,password=hunter2" }.ToString();
        Assert.Contains("Rank = 3", text);
        Assert.DoesNotContain("hunter2", text);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_rediss_URL_logs_in_as_its_user_and_verifies_the_server()
    {
        string folder = Directory.CreateTempSubdirectory("skein-tls-").FullName;
        try
        {
            WriteCertificate(folder, "server");
            WriteCertificate(folder, "other");
            await using var server = new RedisServer
            {
                Settings = port => $"port 0\ntls-port {port}\ntls-cert-file {folder}/server.crt\ntls-key-file {folder}/server.key\n"
                    + "tls-auth-clients no\nuser trainer on >p@ss ~skein:* &* +@all\n",
            };
            await server.InitializeAsync();
            server.SkipIfMissing();
            string trusted = $"?ssl_ca_certs={folder}/server.crt";
            await using var store = await RedisStore.ConnectAsync($"rediss://trainer:p%40ss@{server.Address}/2{trusted}", "a", Patience);
            Assert.Equal(5, await store.AddAsync("key", 5));

            string[] refused =
            [
                $"rediss://trainer:p%40ss@{server.Address}",
                $"rediss://trainer:p%40ss@{server.Address}?ssl_ca_certs={folder}/other.crt",
                $"rediss://trainer:p%40ss@{server.Address.Replace("127.0.0.1", "localhost")}{trusted}",
                $"rediss://nobody:p%40ss@{server.Address}{trusted}",
            ];
            await Task.WhenAll(refused.Select(static url =>
                Assert.ThrowsAsync<RendezvousException>(() => RedisStore.ConnectAsync(url, "a", TimeSpan.FromSeconds(3)))));
        }
        finally
        {
            Directory.Delete(folder, recursive: true);
        }
    }

    private static void WriteCertificate(string folder, string name)
    {
        using var key = ECDsa.Create(ECCurve.NamedCurves.nistP256);
        var request = new CertificateRequest($"CN={name}", key, HashAlgorithmName.SHA256);
        var names = new SubjectAlternativeNameBuilder();
        names.AddIpAddress(IPAddress.Loopback);
        request.CertificateExtensions.Add(names.Build());
        using X509Certificate2 certificate = request.CreateSelfSigned(DateTimeOffset.UtcNow.AddDays(-1), DateTimeOffset.UtcNow.AddDays(1));
        File.WriteAllText($"{folder}/{name}.crt", certificate.ExportCertificatePem());
        File.WriteAllText($"{folder}/{name}.key", key.ExportPkcs8PrivateKeyPem());
    }
}
