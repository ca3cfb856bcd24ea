using System.Collections.Concurrent;
using System.Globalization;
using System.IO.Compression;
using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>The samples do what they say, with the same numbers on any number of ranks.</summary>
public sealed partial class SampleTests
{
    private static readonly ConcurrentDictionary<string, Lazy<Task<string>>> RunAlone = [];

    [Theory]
    [InlineData("docs/start/csharp.md", "OwnData")]
    [InlineData("docs/start/first-run.md", "QuickStart")]
    [InlineData("docs/scale/parameter-servers.md", "ParameterServers")]
    public void A_documents_example_is_the_sample(string document, string sample) =>
        Assert.Contains(
            File.ReadAllText(Repository.PathOf($"samples/{sample}/Program.cs")),
            Document.All.Single(page => page.Path == document).Blocks.Select(static block => block.Code));

    [Fact]
    public async Task The_quick_start_trains_on_two_ranks()
    {
        string line = await RunAsync("QuickStart", ranks: 2);
        Assert.StartsWith("2 ranks, ", line);
        Assert.InRange(Numbers(line)[1], 0.9, 1);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public Task A_loop_of_ones_own_ends_with_the_same_numbers_on_one_rank_and_on_three() =>
        HasEqualNumbersAsync("OwnLoop", ("loss", 0, 0.25, 0.0001), ("accuracy", 0.97, 1, 0.001));

    [Fact]
    [Trait("Duration", "Long")]
    public async Task The_fashion_sample_learns_under_local_SGD()
    {
        string folder = Directory.CreateTempSubdirectory("skein-fashion-").FullName;
        using var cleanup = new Core.OnDispose(() => Directory.Delete(folder, recursive: true));
        // Each class is a bright row of its own.
        byte[] labels = [.. Enumerable.Range(0, 1280).Select(static sample => (byte)(sample % 10))];
        byte[] images = [.. from label in labels from pixel in Enumerable.Range(0, 28 * 28) select (byte)(pixel / 56 == label ? 255 : 0)];
        foreach (string prefix in (string[])["train", "t10k"])
        {
            WriteCompressed($"{prefix}-images-idx3-ubyte.gz", [.. new byte[16], .. images]);
            WriteCompressed($"{prefix}-labels-idx1-ubyte.gz", [.. new byte[8], .. labels]);
        }

        await using var job = SkeinProcess.StartWarmIn(
            folder, "launch", "-n", "2", "--strategy", "local-sgd", "--", "dotnet", PathOf("Fashion"), ".", "5");

        Assert.Equal(0, await job.ExitAsync());
        Assert.Equal("[0] 2 ranks, accuracy 1.0000", Assert.Single(job.Output));

        void WriteCompressed(string name, byte[] bytes)
        {
            using var file = new GZipStream(File.Create(Path.Combine(folder, name)), CompressionLevel.Fastest);
            file.Write(bytes);
        }
    }

    [Fact]
    [Trait("Duration", "Long")]
    public Task A_strategy_of_ones_own_ends_with_the_same_numbers_on_one_rank_and_on_three() => HasEqualNumbersAsync(
        "OwnStrategy", ("loss", 0, 0.25, 0.0001), ("loss of the averaged model", 0, 0.25, 0.0001), ("accuracy", 0.95, 1, 0.001));

    [Fact]
    [Trait("Duration", "Long")]
    public Task An_elastic_program_ends_with_the_same_numbers_on_one_rank_and_on_three() =>
        HasEqualNumbersAsync("Elastic", ("accuracy", 0.95, 1, 0.001));

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Four_kinds_of_network_learn_the_same_on_one_rank_and_on_two()
    {
        string[] alone = await ReadLinesAsync("Networks", ranks: 1);
        string[] shared = await ReadLinesAsync("Networks", ranks: 2);
        (string Name, double From, double To)[] scores =
            [("segmentation", 0.85, 1), ("translation", 0.9, 1), ("molecules", 0, 0.1), ("contrastive", 0.9, 1)];
        Assert.Equal(scores.Length, shared.Length);
        Assert.All(scores, (score, i) =>
        {
            Assert.StartsWith($"{score.Name}: 2 ranks, ", shared[i], StringComparison.Ordinal);
            Assert.Equal(Numbers(alone[i])[1..], Numbers(shared[i])[1..], static (one, two) => Math.Abs(one - two) < 0.0011);
            Assert.InRange(Numbers(alone[i])[^1], score.From, score.To);
        });
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_coordinator_and_its_devices_learn_with_a_strategy_of_ones_own()
    {
        double[] numbers = Numbers(await AloneAsync("Federated"));
        Assert.Equal([3, 6], numbers[..2]);
        Assert.InRange(numbers[2], 0.8, 1);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Records_give_the_same_prediction_with_the_programs_own_workers_and_on_every_rank_of_a_launcher()
    {
        string alone = await AloneAsync("OwnData");
        Assert.Equal(300 + (10 * 45) + (20 * 2), Numbers(alone).Single(), 25.0);
        string[] ranks = await ReadLinesAsync("OwnData", ranks: 2);
        Assert.Equal([alone, alone], ranks);
    }

    /// <summary>
    /// The numbers that a sample says after that of its ranks lie in a range, and are the same on any number of ranks but for the last
    /// digit printed.
    /// </summary>
    private static async Task HasEqualNumbersAsync(string sample, params (string Name, double From, double To, double Digit)[] expected)
    {
        double[] alone = Numbers(await AloneAsync(sample));
        // By which no batch divides.
        double[] shared = Numbers(await RunAsync(sample, ranks: 3));
        Assert.Equal(3, shared[0]);
        Assert.All(expected, (number, i) => Assert.Equal(alone[i + 1], shared[i + 1], number.Digit * 1.01));
        Assert.All(expected, (number, i) => Assert.InRange(alone[i + 1], number.From, number.To));
    }

    /// <summary>What a sample says where it is the only process; it runs once for all tests.</summary>
    internal static Task<string> AloneAsync(string sample) =>
        RunAlone.GetOrAdd(sample, static sample => new Lazy<Task<string>>(() => RunAsync(sample, ranks: 1))).Value;

    private static async Task<string> RunAsync(string sample, int ranks) => Assert.Single(await ReadLinesAsync(sample, ranks));

    private static async Task<string[]> ReadLinesAsync(string sample, int ranks)
    {
        string[] program = ["dotnet", PathOf(sample)];
        await using var process = ranks == 1
            ? SkeinProcess.StartProgram(program[0], [], program[1..])
            : SkeinProcess.Start(["launch", "-n", $"{ranks}", "--", .. program]);
        int code = await process.ExitAsync();
        Assert.True(code == 0, string.Join('\n', process.Errors));
        return [.. process.Output.Select(static line => Rank().Replace(line, ""))];
    }

    internal static string PathOf(string sample) => Path.Combine(AppContext.BaseDirectory, $"{sample}.dll");

    internal static double[] Numbers(string line) =>
        [.. Number().Matches(line).Select(static match => double.Parse(match.Value, CultureInfo.InvariantCulture))];

    [GeneratedRegex(@"^\[\d+\] ")]
    private static partial Regex Rank();

    [GeneratedRegex(@"\d+(\.\d+)?")]
    private static partial Regex Number();
}
