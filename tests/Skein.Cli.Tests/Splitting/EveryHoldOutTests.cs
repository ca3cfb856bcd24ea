using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;

namespace Skein.Cli.Tests.Splitting;

/// <summary>Crosses every registered task, in each layout and in a federation, with the situations in which a split leaks.</summary>
[Trait("Tier", "Full")]
public sealed class EveryHoldOutTests : IDisposable
{
    // Neither a fifth nor a tenth of them is a multiple of seven, so only a split by whole units scores such a number.
    private const int Units = 31, Samples = Units * SampleLayout.GroupSize, TestSamples = 40;

    private static readonly string[] SplitCodes =
        ["duplicate-leakage", "group-leakage", "held-out-rows", "unused-file", "unused-option"];

    // The exit code, the codes of the notices about the split, and whether there is a second score.
    private static readonly Dictionary<string, string> Outcomes = new()
    {
        ["copies"] = "0",
        ["overlap"] = "0 duplicate-leakage unseen_test_metrics",
        ["named"] = "0 held-out-rows",
        ["groups"] = "0",
        ["itself"] = "0 duplicate-leakage",
    };

    private static readonly Deviation[] Deviations =
    [
        new("LanguageModelTask", "groups", "2", "a built-in language model reads only the text of its documents"),
        new("PretrainingTask", "groups", "2", "pretraining reads only the text of its documents"),
        new("LanguageFineTuningTask txt", "groups", "2", "plain text has no column that could name a group"),
        new("AnomalyTask", "overlap", "0 duplicate-leakage", "a detector reports a rate of alarms, not a score against labels"),
        new("SpikeTask", "copies", "0", "equal values of a series are separate observations"),
        new("SpikeTask", "overlap", "0", "equal values of a series are separate observations"),
        new("SpikeTask", "groups", "2", "its groups are series, and these are too short"),
    ];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-hold-out-").FullName;

    public static TheoryData<string, string> Cases => [.. from path in ListPaths() from one in Outcomes.Keys select (path.Name, one)];

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [MemberData(nameof(Cases))]
    public async Task A_situation_has_the_same_outcome_on_every_path(string path, string situation)
    {
        (_, JobSpec job, SampleLayout layout) = ListPaths().Single(one => one.Name == path);
        job = Arrange(job, layout, situation) with { RunDirectory = Path.Combine(folder, "run") };
        Deviation? deviation =
            Array.Find(Deviations, one => one.Situation == situation && path.StartsWith(one.Path, StringComparison.Ordinal));

        (string outcome, TrainSummary? run, string? details) = await RunAsync(job);

        Assert.True((deviation?.Outcome ?? Outcomes[situation]) == outcome, $"{outcome}: {details} {deviation?.Reason}");
        if (run is null || deviation is not null) return;
        long scored = Assert.NotNull(run.TestRows);
        Assert.Equal(scored, run.Validation?.Rows);
        string drawn = situation == "groups" ? "group" : "random";
        Assert.Equal(situation is "copies" or "groups" ? drawn : "file", run.Validation?.Kind);

        // A built-in language model has no metric but its test_loss.
        bool isBuiltIn = path.StartsWith("LanguageModelTask", StringComparison.Ordinal);
        Assert.Equal(isBuiltIn, run.TestMetrics is null);

        // Windows of text are not its documents. There the audit tells of a leak, and TextSplitTests compares the text itself.
        if (job.Task == "language-model" || layout.Name == "txt") return;
        if (situation is "copies" or "groups") Assert.Equal(0, scored % SampleLayout.GroupSize);
        else Assert.Equal(situation == "itself" ? Samples : TestSamples, scored);
    }

    [Fact]
    public async Task A_task_without_an_audit_cannot_load_its_data()
    {
        using var rows = new Training.Data.InMemoryDataset(TorchSharp.torch.zeros(2, 1), TorchSharp.torch.zeros(2));
        using var data = new DescribedData(TaskRegistry.All[^1], new(), description: null!, _ => new(rows, rows));

        await Assert.ThrowsAsync<InvalidOperationException>(() => data.LoadAsync(TestContext.Current.CancellationToken).AsTask());
    }

    private static IEnumerable<(string Name, JobSpec Job, SampleLayout Layout)> ListPaths()
    {
        NewTaskTests.Register();
        foreach (LearningTask task in TaskRegistry.All.Where(static task => !task.Traits.HasOwnSplit))
        {
            Type type = task.GetType();
            JobSpec job = TaskSamples.All[type.Name].Job;
            job = job with { Target = job.Target is null ? null : "label", BatchSize = null };
            // The split does not depend on the training, so a network gets the cheapest optimizer and a site takes one step.
            if (task.Traits.Learner is null) job = job with { Optimizer = "sgd" };
            SampleLayout[] layouts = SampleLayout.Of(task.Traits);
            foreach (SampleLayout layout in layouts) yield return ($"{type.Name} {layout.Name}", job with { MaxSteps = 1 }, layout);
            if (type.GetMethod(nameof(task.Federate))!.DeclaringType != type) continue;
            job = task.Traits.Learner is null ? job with { Rounds = 1, LocalEpochs = 1, BatchSize = Samples } : job with { Trees = 1 };
            yield return ($"{type.Name} federated", job with { Strategy = "federated", Clients = 2, Partition = "iid" }, layouts[0]);
        }
    }

    private static async Task<(string Outcome, TrainSummary? Run, string? Details)> RunAsync(JobSpec job)
    {
        try
        {
            JobResult result = await NewTaskTests.Runner.RunAsync(job, TestContext.Current.CancellationToken);
            if (result.Summary is not { } run) return ($"{result.ExitCode}", null, result.Failure);
            IEnumerable<string> codes = SplitCodes.Intersect(run.Notices!.Select(static notice => notice.Code));
            string second = run.UnseenTestMetrics is null ? "" : " unseen_test_metrics";
            return (string.Join(' ', codes.Prepend($"{result.ExitCode}")) + second, run, string.Join('\n', run.Notices!));
        }
        catch (UsageException error)
        {
            return ("2", null, error.Message);
        }
    }

    private JobSpec Arrange(JobSpec job, SampleLayout layout, string situation)
    {
        int[] samples = [.. Enumerable.Range(0, Samples).Select(sample => situation == "copies" ? sample % Units : sample)];
        string root = Directory.CreateDirectory(Path.Combine(folder, "data")).FullName;
        string data = layout.Write(Path.Combine(root, situation == "named" ? "train" : "all"), samples, situation == "groups");
        if (situation == "named") WriteTest("test", first: Samples);
        return situation switch
        {
            "named" => job with { Workload = root },
            "overlap" => job with { Workload = data, TestData = WriteTest("other", first: Samples - (TestSamples / 2)) },
            "itself" => job with { Workload = data, TestData = data },
            "groups" => job with { Workload = data, GroupColumn = layout.GroupColumn },
            _ => job with { Workload = data },
        };

        string WriteTest(string name, int first) =>
            layout.Write(Path.Combine(root, name), [.. Enumerable.Range(first, TestSamples)], false);
    }

    /// <summary>The outcome of a situation on the paths whose names start alike, with the reason why it differs from the others.</summary>
    private sealed record Deviation(string Path, string Situation, string Outcome, string Reason);
}
