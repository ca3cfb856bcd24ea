using System.Text.Json;
using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.EndToEnd;

/// <summary><c>skein federated server --weights</c> and <c>skein federated client -- PROGRAM</c> as processes.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Linux")]
public sealed class FederatedProgramTests : IDisposable
{
    private static readonly string Worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");

    private readonly string directory = Directory.CreateTempSubdirectory("skein-programs-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Three_programs_equal_pooled_training_although_one_is_stopped_and_started_again()
    {
        await using (SkeinProcess start = SkeinProcess.StartProgram("dotnet", [], ListArguments("start", 0, "start.safetensors")))
        {
            Assert.Equal(0, await start.ExitAsync());
        }

        await using SkeinProcess server = SkeinProcess.Start(
            "federated", "server", "--weights", PathOf("start.safetensors"), "--rounds", "3", "--min-clients", "3",
            "--state", PathOf("hub"), "--run-dir", PathOf("run"), "--listen", $"127.0.0.1:{LoopbackPorts.Free()}", "--json");
        string address = await server.AddressAsync();

        // A program without a DistributedLoop must not pass for a site.
        await using SkeinProcess pooled = StartSite(address, "pooled", 0, "pooled.bin");
        Assert.Equal(1, await pooled.ExitAsync());

        await using SkeinProcess first = StartSite(address, "train", 0, "0.safetensors");
        await using SkeinProcess second = StartSite(address, "train", 1, "1.safetensors");
        await using SkeinProcess stopped = StartSite(address, "wait", 2, "2.safetensors");
        await stopped.WaitForLinesAsync(1, static line => line == "epoch 1");
        stopped.Signal(SkeinProcess.Terminate);
        Assert.Equal(75, await stopped.ExitAsync(SkeinProcess.Prompt));
        await stopped.NothingLeftAsync(SkeinProcess.Prompt);
        await using SkeinProcess third = StartSite(address, "train", 2, "2.safetensors");

        JsonElement result = await TrainingResult.OfAsync(server);
        foreach (SkeinProcess site in (SkeinProcess[])[first, second, third])
        {
            Assert.Equal(result.Checksum(), (await TrainingResult.OfAsync(site)).Checksum());
        }

        string final = result.GetProperty("weights_file").GetString()!;
        Assert.Equal(await File.ReadAllBytesAsync(final), await File.ReadAllBytesAsync(PathOf("2.safetensors")));
        // TorchSharp's format ends with the values of the last tensor, the output layer's bias.
        float expected = BitConverter.ToSingle((await File.ReadAllBytesAsync(PathOf("pooled.bin"))).AsSpan()[^sizeof(float)..]);
        var bias = new float[1];
        SafeTensors.List(final).Single(static tensor => tensor.Name == "2.bias").ReadSingles(0, bias);
        Assert.Equal(expected, bias[0], 1e-6);
    }

    private SkeinProcess StartSite(string address, string mode, int site, string file) => SkeinProcess.Start(
    [
        "federated", "client", "--server", $"https://{address}", "--token-file", PathOf("hub/enrolment.token"),
        "--server-certificate", PathOf("hub/server.crt"), "--state", PathOf($"site-{site}"), "--json",
        "--", "dotnet", .. ListArguments(mode, site, file),
    ]);

    private string[] ListArguments(string mode, int site, string file) => [Worker, "site", mode, $"{site}", PathOf(file)];

    private string PathOf(string name) => Path.Combine(directory, name);
}
