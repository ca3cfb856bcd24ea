using System.Diagnostics;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.TestKit;

namespace Skein.Workloads.Tests.Pretrained;

/// <summary>llama.cpp's server on loopback, with one GGUF file and attention in float32.</summary>
internal sealed class LlamaServer : IDisposable
{
    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(2);

    private readonly HttpClient client = new(new SocketsHttpHandler { UseProxy = false }) { Timeout = Patience };
    private readonly Process process;
    private readonly Task<string> log;

    private LlamaServer(string program, string file)
    {
        int port = LoopbackPorts.Free();
        string key = Guid.NewGuid().ToString();
        client.BaseAddress = new($"http://127.0.0.1:{port}");
        client.DefaultRequestHeaders.Authorization = new("Bearer", key);
        string[] arguments =
        [
            "--model", file, "--host", "127.0.0.1", "--port", $"{port}", "--api-key", key, "--offline", "--jinja", "--threads", "1",
            "--parallel", "1", "--flash-attn", "off", "--cache-type-k", "f32", "--cache-type-v", "f32",
        ];
        process = Process.Start(new ProcessStartInfo(program, arguments) { RedirectStandardError = true })!;
        log = process.StandardError.ReadToEndAsync();
    }

    /// <summary>Starts a server and waits until it has loaded the file. Skips the test if llama.cpp is missing.</summary>
    public static async Task<LlamaServer> StartAsync(string file)
    {
        string? program = Python.OnPath("llama-server").FirstOrDefault();
        Assert.SkipWhen(program is null, "llama-server is not on PATH (.ci/install puts it in artifacts/tools/bin)");
        var server = new LlamaServer(program, file);
        if (await server.WaitUntilReadyAsync()) return server;
        server.Dispose();
        throw new InvalidOperationException($"llama-server did not load {file}:\n{await server.log}");
    }

    /// <summary>Returns the tokens that the model gets for a prompt.</summary>
    public async Task<int[]> TokenizeAsync(string content)
    {
        JsonNode answer = await PostAsync("tokenize", new { content, add_special = true });
        return answer["tokens"].Deserialize<int[]>()!;
    }

    public async Task<JsonNode> PostAsync(string route, object request)
    {
        using var content = new StringContent(JsonSerializer.Serialize(request, JsonSerializerOptions.Web));
        using HttpResponseMessage response = await client.PostAsync(route, content);
        string body = await response.Content.ReadAsStringAsync();
        Assert.True(response.IsSuccessStatusCode, body);
        return JsonNode.Parse(body)!;
    }

    public void Dispose()
    {
        client.Dispose();
        process.Kill();
        process.WaitForExit(Patience);
        process.Dispose();
    }

    private async Task<bool> WaitUntilReadyAsync()
    {
        for (var waited = Stopwatch.StartNew(); !process.HasExited && waited.Elapsed < Patience; await Task.Delay(50))
        {
            try
            {
                using HttpResponseMessage health = await client.GetAsync("health");
                if (health.IsSuccessStatusCode) return true;
            }
            catch (HttpRequestException)
            {
                // Not listening yet.
            }
        }

        return false;
    }
}
