using System.Text.Json;
using Skein.Collectives.Primitives;
using Skein.Data.Migrations;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tests.Language;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>Counts the examples and the labeled texts that are tokenized again after an accident, and compares with a cold start.</summary>
[Trait("Tier", "Full")]
public sealed class SequenceRepairTests : IDisposable
{
    private const int Rows = 600, Hosts = 4;

    private readonly CorpusFolder folder = new();
    private readonly CharacterModel characters = new();
    private readonly PretrainedModel model;
    private int interruptedAfter = int.MaxValue;

    public SequenceRepairTests() => model = characters.Create();

    public void Dispose()
    {
        folder.Dispose();
        characters.Dispose();
    }

    [Theory]
    [InlineData("examples.jsonl")]
    [InlineData("texts.csv")]
    public void A_lost_host_costs_its_own_share(string name)
    {
        string file = Write(name);
        Outcome cold = Prepare(file, Hosts, static rank => $"host{rank}");

        // The survivors also get other ranks.
        Outcome repaired = Prepare(file, Hosts, static rank => $"host{rank + 1}");

        Assert.Equal(Rows, cold.Tokenized);
        Assert.InRange(repaired.Tokenized, 0.2 * Rows, 0.3 * Rows);
        Assert.Equal(cold.Content, repaired.Content);
    }

    [Theory]
    [InlineData("examples.jsonl")]
    [InlineData("texts.csv")]
    public void An_interruption_keeps_the_finished_segments(string name)
    {
        string file = Write(name);
        interruptedAfter = Rows * 3 / 4;
        Assert.Throws<InvalidDataException>(() => Prepare(file, 1, static _ => "cache"));
        interruptedAfter = int.MaxValue;

        Outcome resumed = Prepare(file, 1, static _ => "cache");

        Assert.InRange(resumed.Tokenized, 0.25 * Rows, 0.3 * Rows);
        Assert.Equal(Prepare(file, 1, static _ => "cold").Content, resumed.Content);
    }

    [Fact]
    public void The_findings_of_reused_segments_name_their_new_lines()
    {
        string file = Write("examples.jsonl");
        MessageAssert.Names("line 200 and 2 more: 'weight'", Prepare(file, 1, static _ => "cache").Content[0]);
        File.WriteAllLines(file, File.ReadAllLines(file)[3..]);

        Outcome edited = Prepare(file, 1, static _ => "cache");

        Assert.InRange(edited.Tokenized, 1, 0.1 * Rows);
        MessageAssert.Names("line 197 and 2 more: 'weight'", edited.Content[0]);
        Assert.Equal(Prepare(file, 1, static _ => "cold").Content, edited.Content);
    }

    [Fact]
    public void The_same_texts_with_other_labels_get_other_segments()
    {
        string file = Write("texts.csv");
        Prepare(file, 1, static _ => "cache");
        File.WriteAllText(file, File.ReadAllText(file).Replace("card,", "water,", StringComparison.Ordinal));

        Assert.Equal(Prepare(file, 1, static _ => "cold").Content, Prepare(file, 1, static _ => "cache").Content);
    }

    private static bool IsLabeled(string file) => Path.GetExtension(file) == ".csv";

    // Some rows of both kinds exceed the context.
    private string Write(string name)
    {
        IEnumerable<string> texts = Enumerable.Range(1, Rows).Select(static row =>
            $"{(row % 3 == 0 ? "card" : "tea")},the user {row} {string.Concat(Enumerable.Repeat("is late ", row % 9))}");
        IEnumerable<string> examples = Enumerable.Range(1, Rows).Select(static row => JsonSerializer.Serialize(
            new { instruction = $"{row}", output = new string('x', 1 + (row % 40)), weight = row % 200 == 0 ? 0 : 1, page = row }));
        return folder.Write(name, string.Join('\n', IsLabeled(name) ? texts.Prepend("topic,body") : examples));
    }

    private Outcome Prepare(string file, int ranks, Func<int, string> cacheOf)
    {
        int tokenized = 0;
        string[][] contents = folder.Run(ranks, cacheOf, options => Load(file, options with { SegmentBytes = 4096, Tokenizing = Count }));
        return new(tokenized, [.. contents.SelectMany(static content => content)]);

        void Count(int rows)
        {
            if (Interlocked.Add(ref tokenized, rows) > interruptedAfter) throw new InvalidDataException("interrupted");
        }
    }

    private string[] Load(string file, CorpusOptions options)
    {
        Workload workload = IsLabeled(file)
            ? DividedCorpusTests.CreateClassifier(new() { Data = file }, options)
            : FineTuningWorkload.ForLanguageModel(model, new(file), new() { Context = 32, Rules = DataRuleSet.Latest, Corpus = options });
        using TrainingData data = workload.LoadAsync().Block();
        string report = string.Join('\n', workload.InspectData!().Report);
        return [report, $"{data.Train.Checksum}", .. CorpusFolder.ListOwned(data.Train), .. CorpusFolder.ListOwned(data.Test)];
    }

    /// <param name="Tokenized">The number of rows that were tokenized.</param>
    /// <param name="Content">Each rank's report, checksum and samples.</param>
    private sealed record Outcome(int Tokenized, string[] Content);
}
