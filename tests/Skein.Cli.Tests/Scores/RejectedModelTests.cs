using System.Text.Json;
using Skein.Core.Runs;
using Skein.Jobs.Workers;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>A nightly job whose export is sometimes broken. Its folder keeps the model that works.</summary>
[Trait("Tier", "Full")]
public sealed class RejectedModelTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-rejected-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private string Run => Path.Combine(folder, "run");

    private string Model => Path.Combine(Run, "model");

    private string Rejected => Path.Combine(Run, "rejected");

    private string Exports => Path.Combine(folder, "exports");

    // Fewer trees would excuse a poor model.
    private JobSpec Job => new() { Target = "Fraud", Model = "trees", Trees = 50, RunDirectory = Run };

    // The checkpoints must not make a night resume the rejected one.
    private string[] Night =>
    [
        "train", Exports, "--target", "Fraud", "--model", "trees", "--trees", "50", "--run-dir", Run, "--resume", "--checkpoint-every", "9",
    ];

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_model_at_chance_is_kept_beside_the_good_one_until_a_sound_export_arrives()
    {
        Export("monday.csv", Rows(1, noise: 0));
        await InProcess.SucceedsAsync(Night);
        await File.WriteAllTextAsync(Path.Combine(Model, "notes.txt"), "mine", Token);
        string[] good = SnapshotModel();
        Export("tuesday.csv", Contradict(Rows(2, noise: 0)));

        (int code, _, string[] errors) = await InProcess.RunAsync(Night);

        Assert.Equal(ExitCodes.Failed, code);
        MessageAssert.Names($"guessing…{Model}…{Rejected}", errors[^1]);
        Assert.Equal(ExitCodes.Failed, (await InProcess.RunAsync(Night)).ExitCode);
        Assert.Equal(good, SnapshotModel());
        Assert.InRange(MeasureAccuracy(Rejected), 0, 0.8);
        JsonElement status = JsonElement.Parse(await File.ReadAllTextAsync(Path.Combine(Run, "status.json"), Token));
        Assert.Equal("failed", status.GetProperty("state").GetString());

        // A worse model that still works is no reason to fail.
        Export("wednesday.csv", Rows(3, noise: 0.1));
        await InProcess.SucceedsAsync(Night);

        Assert.NotEqual(good, SnapshotModel());
        Assert.InRange(MeasureAccuracy(Run), 0.85, 1);
        Assert.Equal(Model, TrainSummary.Read(Run)!.ModelDirectory);
        Assert.Equal("mine", await File.ReadAllTextAsync(Path.Combine(Model, "notes.txt"), Token));
        Assert.Empty(Directory.GetFileSystemEntries(Run, "*.tmp"));
    }

    [Theory]
    [InlineData(0.1, "learning_rate=50", null, "diverged")]
    [InlineData(0.3, null, 0.9999f, "next to nothing")]
    public async Task A_program_keeps_its_good_model_and_throws(double noise, string? treeOption, float? threshold, string cause)
    {
        (await new JobRunner().TrainAsync(Rows(1, noise: 0), Job, Token)).Dispose();
        string[] good = SnapshotModel();
        JobSpec poor = Job with { Threshold = threshold };
        if (treeOption is not null) poor = poor with { TreeOptions = [treeOption] };

        var error = await Assert.ThrowsAsync<JobFailedException>(() => new JobRunner().TrainAsync(Rows(2, noise), poor, Token));

        MessageAssert.Names($"{cause}…{Model}…{Rejected}", error.Message);
        Assert.Equal(good, SnapshotModel());
    }

    [Fact]
    public async Task A_federation_at_chance_keeps_the_good_model_too()
    {
        string[] night =
            ["train", Exports, "--target", "Fraud", "--model", "trees", "--strategy", "federated", "--clients", "2", "--run-dir", Run];
        Export("monday.csv", Rows(1, noise: 0));
        await InProcess.SucceedsAsync(night);
        string[] good = SnapshotModel();
        Export("tuesday.csv", Contradict(Rows(2, noise: 0)));

        (int code, _, string[] errors) = await InProcess.RunAsync(night);

        Assert.Equal(ExitCodes.Failed, code);
        MessageAssert.Names($"guessing…{Model}…{Rejected}", errors[^1]);
        Assert.Equal(good, SnapshotModel());
        Assert.InRange(MeasureAccuracy(Rejected), 0, 0.8);
    }

    [Theory]
    [InlineData(-0.04, 0.18, true)]
    [InlineData(0.01, 0.23, false)]
    [InlineData(-0.1, 0.5, false)]
    public async Task A_lucky_score_is_rejected_if_it_may_be_chance_and_is_clearly_worse(double low, double high, bool isRejected)
    {
        using TableModel good = await new JobRunner().TrainAsync(Rows(1, noise: 0), Job, Token);
        File.Copy(Path.Combine(Run, RunFiles.Summary), Path.Combine(Run, RunFiles.PreviousSummary), overwrite: true);
        BaselineVerdict lucky = good.Summary!.Verdict! with { Gain = (low + high) / 2, GainInterval = [low, high] };

        Notice? objection = ModelGate.Open(Run)!.FindObjection(good.Summary with { Verdict = lucky });

        Assert.Equal(isRejected, objection is not null);
    }

    [Fact]
    public async Task A_model_at_chance_replaces_nothing_or_another_at_chance()
    {
        foreach (int seed in (int[])[2, 4])
        {
            using TableModel model = await new JobRunner().TrainAsync(Contradict(Rows(seed, noise: 0)), Job, Token);
            Assert.Contains(model.Summary!.Notices, static notice => notice.Code == "at-chance");
        }

        Assert.False(Directory.Exists(Rejected));
    }

    /// <summary>Returns rows whose label is flipped with the probability <paramref name="noise"/>.</summary>
    private static Row[] Rows(int seed, double noise)
    {
        var random = new Random(seed);
        return [.. Enumerable.Range(0, 500).Select(_ => Draw())];

        Row Draw()
        {
            // Uniform integers over a longer range would pass for days, and change the split.
            int amount = random.Next(360);
            bool isFlipped = random.NextDouble() < noise;
            return new(amount, random.Next(18, 80), (amount >= 180) != isFlipped ? "yes" : "no");
        }
    }

    /// <summary>Gives every row both labels, so that no model can beat chance, even by luck.</summary>
    private static Row[] Contradict(Row[] rows) =>
        [.. rows.Take(200).SelectMany(static row => (Row[])[row with { Fraud = "yes" }, row with { Fraud = "no" }])];

    private static double MeasureAccuracy(string run)
    {
        using var model = TableModel.Load(run);
        return Rows(9, noise: 0).Take(50).Average(row => model.Predict<string>(row) == row.Fraud ? 1.0 : 0);
    }

    private void Export(string name, Row[] rows)
    {
        if (Directory.Exists(Exports)) Directory.Delete(Exports, recursive: true);
        Directory.CreateDirectory(Exports);
        IEnumerable<string> lines = rows.Select(static row => FormattableString.Invariant($"{row.Amount},{row.Age},{row.Fraud}"));
        File.WriteAllLines(Path.Combine(Exports, name), lines.Prepend("Amount,Age,Fraud"));
    }

    private string[] SnapshotModel() =>
        [.. Directory.GetFiles(Model).Order(StringComparer.Ordinal).Select(static file => Convert.ToBase64String(File.ReadAllBytes(file)))];

    private sealed record Row(int Amount, int Age, string Fraud);
}
