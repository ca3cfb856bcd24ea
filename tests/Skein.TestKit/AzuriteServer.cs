using System.Diagnostics;

namespace Skein.TestKit;

/// <summary>Microsoft's emulator of Blob Storage on loopback, in memory. It checks request signatures, and starts empty.</summary>
public sealed class AzuriteServer : IAsyncDisposable
{
    /// <summary>The name of the only account.</summary>
    public const string Account = "skeintest";

    /// <summary>The reason to skip a test when <see cref="StartAsync"/> returns null.</summary>
    public const string Missing = "Azurite is not installed (.ci/install)";

    private static readonly string Key = Convert.ToBase64String("skein-test-secret"u8);

    private readonly DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-azurite-");
    private readonly Process process;

    private AzuriteServer(string program) => process = Process.Start(new ProcessStartInfo(
        "node",
        [program, "--blobHost", "127.0.0.1", "--blobPort", "0", "--disableTelemetry", "--inMemoryPersistence", "--silent"])
    {
        RedirectStandardOutput = true,
        WorkingDirectory = folder.FullName,
        Environment = { ["AZURITE_ACCOUNTS"] = $"{Account}:{Key}" },
    })!;

    /// <summary>The server's port.</summary>
    public int Port { get; private set; }

    /// <summary>Returns the connection string for the port of a server or of its proxy.</summary>
    public static string Connection(int port, string? key = null) =>
        $"DefaultEndpointsProtocol=http;AccountName={Account};AccountKey={key ?? Key};BlobEndpoint=http://127.0.0.1:{port}/{Account}";

    /// <summary>Starts a server and waits until it listens.</summary>
    /// <returns>Null if Azurite is not installed.</returns>
    public static async Task<AzuriteServer?> StartAsync()
    {
        string program = Repository.PathOf(".ci/node_modules/azurite/dist/src/blob/main.js");
        if (!File.Exists(program)) return null;
        var server = new AzuriteServer(program);
        try
        {
            while (server.Port == 0)
            {
                string line = await server.process.StandardOutput.ReadLineAsync().WaitAsync(TimeSpan.FromMinutes(2))
                    ?? throw new InvalidOperationException("Azurite exited before it listened");
                if (line.Split("listens on ") is [_, var url]) server.Port = new Uri(url).Port;
            }

            return server;
        }
        catch
        {
            await server.DisposeAsync();
            throw;
        }
    }

    /// <inheritdoc/>
    public async ValueTask DisposeAsync()
    {
        process.Kill();
        await process.WaitForExitAsync();
        process.Dispose();
        folder.Delete(recursive: true);
    }
}
