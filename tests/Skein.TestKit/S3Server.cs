using System.ComponentModel;
using System.Diagnostics;
using System.Net;
using System.Text.Json;

namespace Skein.TestKit;

/// <summary>
/// A SeaweedFS server on loopback with one bucket. It checks request signatures. Starting takes seconds, so the tests of a class share one.
/// </summary>
public sealed class S3Server : IAsyncDisposable
{
    /// <summary>The name of the bucket.</summary>
    public const string Bucket = "checkpoints";

    /// <summary>The reason to skip a test when <see cref="StartAsync"/> returns null.</summary>
    public const string Missing = "SeaweedFS is not installed: put weed on PATH (conda-forge: seaweedfs)";

    /// <summary>The access key of the only account.</summary>
    public const string AccessKey = "skein-test";

    /// <summary>The secret key of the only account.</summary>
    public const string SecretKey = "skein-test-secret";

    private static readonly string[] Services = ["master", "volume", "filer", "s3"];

    private readonly DirectoryInfo folder;
    private readonly int[] ports = LoopbackPorts.Free(2 * Services.Length);
    private readonly Process process;
    private readonly Task<string> log;

    private S3Server(DirectoryInfo folder)
    {
        this.folder = folder;
        string accounts = Path.Combine(folder.FullName, "accounts.json");
        var keys = new[] { new { accessKey = AccessKey, secretKey = SecretKey } };
        string[] actions = ["Admin"];
        var identities = new[] { new { name = "test", credentials = keys, actions } };
        File.WriteAllText(accounts, JsonSerializer.Serialize(new { identities }));
        string[] arguments =
        [
            "server", $"-dir={folder.FullName}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.peers=none", "-master.telemetry=false",
            "-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0", "-filer", "-s3", "-s3.port.iceberg=0",
            $"-s3.config={accounts}",
            .. Services.SelectMany((name, i) => (string[])[$"-{name}.port={ports[2 * i]}", $"-{name}.port.grpc={ports[(2 * i) + 1]}"]),
        ];
        process = Process.Start(
            new ProcessStartInfo("weed", arguments) { RedirectStandardError = true, WorkingDirectory = folder.FullName })!;
        log = process.StandardError.ReadToEndAsync();
    }

    /// <summary>The environment of a client: the account, and no lookup of a machine's role.</summary>
    public static IReadOnlyList<(string Name, string? Value)> Credentials { get; } =
        [("AWS_ACCESS_KEY_ID", AccessKey), ("AWS_SECRET_ACCESS_KEY", SecretKey), ("AWS_EC2_METADATA_DISABLED", "true")];

    /// <summary>The S3 endpoint.</summary>
    public Uri Endpoint => AddressOf("s3");

    /// <summary>Starts a server and waits until it stores objects.</summary>
    /// <returns>Null if SeaweedFS is not installed.</returns>
    public static async Task<S3Server?> StartAsync()
    {
        for (int attempt = 1; ; attempt++)
        {
            DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-s3-");
            S3Server server;
            try
            {
                server = new S3Server(folder);
            }
            catch (Win32Exception)
            {
                folder.Delete(recursive: true);
                return null;
            }

            if (await server.WaitUntilReadyAsync()) return server;
            // Another process may have taken one of the ports.
            await server.DisposeAsync();
            if (attempt == 3) throw new InvalidOperationException($"weed did not start:\n{await server.log}");
        }
    }

    /// <inheritdoc/>
    public async ValueTask DisposeAsync()
    {
        process.Kill();
        await process.WaitForExitAsync();
        await log;
        process.Dispose();
        folder.Delete(recursive: true);
        // SeaweedFS puts its Unix sockets in /tmp whatever TMPDIR says.
        foreach (int port in ports) Array.ForEach(Directory.GetFiles("/tmp", $"seaweedfs-*-{port}.sock"), File.Delete);
    }

    private Uri AddressOf(string service) => new($"http://127.0.0.1:{ports[2 * Array.IndexOf(Services, service)]}");

    private async Task<bool> WaitUntilReadyAsync()
    {
        using var client = new HttpClient(new SocketsHttpHandler { UseProxy = false });
        var probe = new Uri(AddressOf("filer"), $"buckets/{Bucket}/probe");
        for (var waited = Stopwatch.StartNew(); !process.HasExited && waited.Elapsed < TimeSpan.FromMinutes(1); await Task.Delay(100))
        {
            try
            {
                using HttpResponseMessage unsigned = await client.GetAsync(Endpoint);
                // Writing through the filer creates the bucket and its volumes.
                using HttpResponseMessage written = await client.PutAsync(probe, new StringContent("probe"));
                if (unsigned.StatusCode != HttpStatusCode.Forbidden || !written.IsSuccessStatusCode) continue;
                using HttpResponseMessage deleted = await client.DeleteAsync(probe);
                return true;
            }
            catch (HttpRequestException)
            {
                // Not listening yet.
            }
        }

        return false;
    }
}
