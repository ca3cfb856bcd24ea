using System.ComponentModel;
using System.Diagnostics;
using System.Globalization;
using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A real Prometheus, on a port of its own, that asks ports of this machine for their measurements every second.</summary>
internal sealed class PrometheusServer : IDisposable
{
    private readonly string folder;
    private readonly Process process;
    private readonly HttpClient client;

    private PrometheusServer(string folder, Process process, int port)
    {
        (this.folder, this.process) = (folder, process);
        client = new HttpClient { BaseAddress = new Uri($"http://127.0.0.1:{port}/api/v1/") };
    }

    /// <summary>Starts it.</summary>
    /// <returns>Null where it is not installed.</returns>
    public static PrometheusServer? Start(params IEnumerable<int> ports)
    {
        string folder = Directory.CreateTempSubdirectory("skein-prometheus-").FullName;
        string configuration = Path.Combine(folder, "prometheus.yml");
        File.WriteAllText(
            configuration,
            $$"""
            global: { scrape_interval: 1s, scrape_timeout: 1s }
            scrape_configs:
              - job_name: skein
                static_configs: [ { targets: [ {{string.Join(", ", ports.Select(static port => $"'localhost:{port}'"))}} ] } ]
            """);
        int port = LoopbackPorts.Free();
        try
        {
            Process process = Process.Start(new ProcessStartInfo(
                "prometheus",
                [
                    $"--config.file={configuration}", $"--storage.tsdb.path={folder}/data", $"--web.listen-address=127.0.0.1:{port}",
                    "--log.level=error",
                ]))!;
            return new PrometheusServer(folder, process, port);
        }
        catch (Win32Exception)
        {
            Directory.Delete(folder, recursive: true);
            return null;
        }
    }

    /// <summary>Waits until a PromQL query finds that many series, and returns their values.</summary>
    public async Task<double[]> ReadAsync(string query, int series)
    {
        string address = $"query?query={Uri.EscapeDataString(query)}";
        using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(60));
        while (true)
        {
            try
            {
                using JsonDocument answer = JsonDocument.Parse(await client.GetStringAsync(address, limit.Token));
                JsonElement found = answer.RootElement.GetProperty("data").GetProperty("result");
                if (found.GetArrayLength() >= series)
                {
                    return
                    [
                        .. found.EnumerateArray()
                            .Select(static one => double.Parse(one.GetProperty("value")[1].GetString()!, CultureInfo.InvariantCulture)),
                    ];
                }
            }
            catch (HttpRequestException)
            {
                // It is still starting.
            }

            await Task.Delay(100, limit.Token);
        }
    }

    public void Dispose()
    {
        client.Dispose();
        process.Kill();
        process.WaitForExit();
        process.Dispose();
        Directory.Delete(folder, recursive: true);
    }
}
