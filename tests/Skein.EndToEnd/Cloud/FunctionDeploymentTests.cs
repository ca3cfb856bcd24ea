using System.Net;
using System.Net.Sockets;
using System.Text.Json;
using Skein.Jobs;
using Skein.Jobs.Strategies.Functions;
using Skein.TestKit;

namespace Skein.EndToEnd.Cloud;

/// <summary>A function that shares only the storage and the data with its driver, and takes long to answer.</summary>
[Trait("Part", "clusters")]
public sealed class FunctionDeploymentTests : IDisposable
{
    private static readonly (string, string?) Secret = ("SKEIN_JOB_SECRET", SkeinProcess.Secret(45));

    private readonly string folder = Directory.CreateTempSubdirectory("skein-functions-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task The_previous_status_is_hidden_during_the_first_round_and_restored_by_a_refusal()
    {
        string[] job = ["train", "digits", "--max-steps", "1", "--run-dir", PathOf("run")];
        await using (var previous = SkeinProcess.StartWarm(job)) Assert.Equal(0, await previous.ExitAsync());
        string before = File.ReadAllText(PathOf("run/status.json"));
        string? during = null;
        await using LoopbackFunction platform = await LoopbackFunction.StartAsync(async (_, token) =>
        {
            during = await File.ReadAllTextAsync(PathOf("run/status.json"), token);
            return InvocationResult.Unauthorized;
        });

        await using var driver = SkeinProcess.Start([Secret], [.. job, .. OptionsOf(platform)]);

        Assert.Equal(2, await driver.ExitAsync());
        Assert.Equal("running", JsonElement.Parse(during!).GetProperty("state").GetString());
        Assert.Equal(before, File.ReadAllText(PathOf("run/status.json")));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_function_without_the_base_model_gets_it_from_the_storage_and_verifies_it()
    {
        Directory.CreateDirectory(PathOf("base"));
        string fixture = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama2");
        foreach (string file in Directory.GetFiles(fixture)) File.Copy(file, PathOf($"base/{Path.GetFileName(file)}"));
        File.WriteAllText(PathOf("base/notes.csv"), "private");
        File.WriteAllLines(PathOf("texts.jsonl"), Enumerable.Range(0, 20).Select(static row => $$"""{"text": "the fox is {{row}}"}"""));
        await using var function = SkeinProcess.Start([Secret, ("PORT", "0")], "function");
        await function.WaitForLinesAsync(1, static line => line.StartsWith("http://", StringComparison.Ordinal));
        using var client = new FunctionClient(new(function.Output[0]), Collectives.Rendezvous.JobSecret.FromHex(Secret.Item2!), null);
        Invocation request = null!;
        InvocationResult beside = null!;
        await using LoopbackFunction platform = await LoopbackFunction.StartAsync(async (sent, token) =>
        {
            request = sent;
            beside = await client.SendAsync(sent, token);
            return beside;
        });
        string[] job = ["train", PathOf("texts.jsonl"), "--model", PathOf("base"), "--lora", "2", "--max-steps", "1"];
        await using var driver = SkeinProcess.Start([Secret], [.. job, "--run-dir", PathOf("run"), "--json", .. OptionsOf(platform)]);
        await TrainingResult.OfAsync(driver);
        Directory.Move(PathOf("base"), PathOf("moved"));

        // Another text of the job makes the function load it again, like a new instance.
        InvocationResult elsewhere = await client.SendAsync(request with { Job = request.Job + " " }, Token);
        string checksum = request.BaseFiles!.Checksums["config.json"];
        File.AppendAllText(Directory.GetFiles(PathOf("storage"), $"*{checksum}", SearchOption.AllDirectories).Single(), " ");
        InvocationResult damaged = await client.SendAsync(request, Token);
        BaseModelFiles outside = request.BaseFiles with { Checksums = new Dictionary<string, string> { [PathOf("outside")] = checksum } };
        InvocationResult misnamed = await client.SendAsync(request with { BaseFiles = outside }, Token);
        string continued = (JobSpec.Load(PathOf("run/job.json")) with { InitFrom = PathOf("run") }).ToJson();
        InvocationResult baseless = await client.SendAsync(request with { Job = continued, BaseFiles = null, BaseChecksum = null }, Token);

        Assert.Null(elsewhere.Error);
        Assert.Equal(beside.Outcomes, elsewhere.Outcomes);
        Assert.DoesNotContain("notes.csv", request.BaseFiles.Checksums.Keys);
        MessageAssert.Names($"{checksum}…config.json", damaged.Error!);
        MessageAssert.Names($"--init-from…{PathOf("base")}…--model", baseless.Error!);
        Assert.Equal(400, misnamed.Status);
        Assert.False(File.Exists(PathOf("outside")));
    }

    [Fact]
    public async Task An_idle_connection_is_probed_before_a_NAT_drops_it()
    {
        using var listener = new TcpListener(IPAddress.Loopback, 0);
        listener.Start();
        var endpoint = new DnsEndPoint("localhost", ((IPEndPoint)listener.LocalEndpoint).Port);

        await using NetworkStream stream = await FunctionClient.ConnectAsync(endpoint, Token);

        Assert.NotEqual(0, stream.Socket.GetSocketOption(SocketOptionLevel.Socket, SocketOptionName.KeepAlive));
        Assert.InRange((int)stream.Socket.GetSocketOption(SocketOptionLevel.Tcp, SocketOptionName.TcpKeepAliveTime)!, 1, 60);
    }

    private string[] OptionsOf(LoopbackFunction platform) =>
        ["--strategy", "local-sgd", "--functions", $"{platform.Url}", "--storage", PathOf("storage")];

    private string PathOf(string name) => Path.Combine(folder, name);
}
