using System.Text;
using System.Text.Json;
using Skein.Cli.Tests.Faults;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Bits per byte, against the sizes of the scored texts.</summary>
[Trait("Tier", "Full")]
public sealed class BitsPerByteTests : IDisposable
{
    private static readonly Dictionary<string, string> Texts = new() { ["en"] = "a lazy dog is late", ["fr"] = "a naïve café éï" };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-bits-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    // SentencePiece puts a space before a text. The other tokenizer adds no first token, so the first letter is not scored.
    [Theory]
    [InlineData("llama2", 1)]
    [InlineData("llama3", -1)]
    public async Task Each_folder_has_its_own_loss_over_its_own_bytes(string family, int addedBytes)
    {
        foreach ((string name, string text) in Texts) Write($"{name}/0.jsonl", JsonSerializer.Serialize(new { text }));

        JsonElement whole = await NewTaskTests.JsonAsync("evaluate", FindModel(family), folder);

        Assert.Equal(CountBits(whole) / Texts.Values.Sum(CountBytes), whole.GetProperty("bits_per_byte").GetDouble(), 1e-9);
        foreach ((string name, string text) in Texts)
        {
            JsonElement alone = await NewTaskTests.JsonAsync("evaluate", FindModel(family), Path.Combine(folder, name));
            Assert.Equal(CountBits(alone) / CountBytes(text), ReadSources(whole)[name], 1e-9);
        }

        int CountBytes(string text) => Encoding.UTF8.GetByteCount(text) + addedBytes;
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("pipeline")]
    public async Task Two_workers_report_what_evaluate_does_although_a_window_spans_two_folders(string strategy)
    {
        foreach ((string name, string text) in Texts) Write($"other/{name}/0.txt", text);
        var job = new JobSpec
        {
            Workload = Write("story.txt", "the fox is in the rain, and the user pays with a card"),
            TestData = Path.Combine(folder, "other"),
            Model = FindModel("llama2"),
            Context = 16,
            MaxSteps = 1,
            Workers = 2,
            Strategy = strategy,
            RunDirectory = Path.Combine(folder, "run"),
        };

        await using (var cluster = new ThreadCluster(job, workers: 2)) Assert.Equal([null, null], await cluster.RunAsync());

        TrainSummary run = TrainSummary.Read(job.RunDirectory)!;
        JsonElement evaluated = await NewTaskTests.JsonAsync("evaluate", job.RunDirectory, job.TestData);
        var bytes = Texts.ToDictionary(static one => one.Key, static one => Encoding.UTF8.GetByteCount($" {one.Value}"));
        Assert.Equal(CountBits(evaluated) / bytes.Values.Sum(), run.BitsPerByte!.Value, 1e-4);
        Assert.Equal(CountBits(evaluated), bytes.Sum(source => source.Value * run.BitsPerByteBySource![source.Key]), 1e-3);
        Assert.All(ReadSources(evaluated), source => Assert.Equal(source.Value, run.BitsPerByteBySource![source.Key], 1e-4));
        Assert.Equal(run.BitsPerByte, run.TestMetrics!["bits_per_byte"]);
        MessageAssert.Names("bits per byte: en…fr", run.ForPeople());
    }

    [Fact]
    public async Task A_built_in_model_of_bytes_has_its_loss_in_bits()
    {
        string text = Write("numbers.txt", string.Join(" é ", Enumerable.Range(0, 100)));
        var job = new JobSpec { Workload = text, Task = "language-model", Model = "gpt-tiny", Context = 8, MaxSteps = 1 };

        TrainSummary run = await NewTaskTests.TrainAsync(job with { RunDirectory = Path.Combine(folder, "run") });

        Assert.Equal(run.TestLoss / Math.Log(2), run.BitsPerByte!.Value, 1e-9);
    }

    private static string FindModel(string family) => Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{family}");

    private static double CountBits(JsonElement result) =>
        result.GetProperty("metrics").GetProperty("loss").GetDouble() * result.GetProperty("tokens").GetInt64() / Math.Log(2);

    private static Dictionary<string, double> ReadSources(JsonElement result) =>
        result.GetProperty("bits_per_byte_by_source").Deserialize<Dictionary<string, double>>()!;

    private string Write(string name, string text)
    {
        string path = Path.Combine(folder, name);
        Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        File.WriteAllText(path, text);
        return path;
    }
}
