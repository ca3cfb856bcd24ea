using System.Security.Cryptography;
using System.Text;
using System.Text.RegularExpressions;
using Skein.Core.Notices;
using Skein.Jobs.Resolving;
using Skein.Jobs.Specification;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests.Faults;

/// <summary>Resumes and folds follow the effect that an option declares.</summary>
[Trait("Tier", "Full")]
public sealed class JobChangeTests : IDisposable
{
    // The other options that observe need a launcher, an address or another strategy.
    private static readonly string[] Observers =
    [
        "--checkpoint-every 3", "--hang-after 600", "--detect-anomaly true", "--allow-non-finite true", "--checkpoint-interval 1h",
        "--keep 3", "--keep 3 --keep-every 2", "--checkpoint-sync true", "--grace 20", "--where true", "--verify-replicas 1",
        "--hang-after 600 --on-hang go-on", "--planned-step 1", "--straggler 0:1.5",
    ];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-changes-").FullName;

    public JobChangeTests() => LibraryBoundary.EnterCommand();

    public static IEnumerable<TheoryDataRow<string>> Observing =>
        Observers.Select(static (options, index) => Mark(new(options), isPlain: index < 2));

    private JobSpec Job => field ??= new()
    {
        Workload = TaskSamples.Table(folder),
        Target = "label",
        BatchSize = 12,
        MaxSteps = 2,
        RunDirectory = Path.Combine(folder, "run"),
    };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [MemberData(nameof(Observing))]
    public async Task An_option_that_observes_changes_no_checksum_and_repeats_no_work(string options)
    {
        JobSpec job = Job with { Folds = 2, CheckpointEvery = 1 };
        (string checksum, int steps) = await TrainAsync(job);
        Assert.Equal(3 * job.MaxSteps, steps);

        Assert.Equal((checksum, 0), await TrainAsync(job.WithOptions(options) with { Resume = true }));
        Assert.Equal((checksum, steps), await TrainAsync(job.WithOptions(options) with { RunDirectory = Path.Combine(folder, "new") }));
    }

    [Fact]
    public void Only_an_option_of_the_result_changes_a_fold_key_or_a_digest() => Assert.All(OptionSamples.Settable, option =>
    {
        JobSpec changed = Change(Job, option);
        bool shapesResult = option.Affects(Effect.Result);

        Assert.Equal([option], JobChanges.Between(Job, changed, option.Declared.Effect));
        Assert.Equal(shapesResult, RunExtension.ComputeDigest(Job) != RunExtension.ComputeDigest(changed));
        Assert.Equal(shapesResult && !option.Declared.IsKeptByRun, FoldStore.DescribeOptions(Job) != FoldStore.DescribeOptions(changed));
    });

    [Theory]
    [InlineData("--threshold --positive")]
    [InlineData("", Traits = ["Duration", "Long"])]
    public async Task A_resume_with_other_rows_model_or_training_is_refused_or_names_the_option(string only)
    {
        using var jobs = new TableJobs();
        List<string> silent = [];
        foreach (OptionSample sample in OptionSamples.All.Where(sample => only == "" || only.Split(' ').Contains(sample.Option)))
        {
            JobOption option = JobOption.Get(sample.Option);
            // The run's own values take precedence over these, and other test data only gives another score.
            if (option.Declared.IsKeptByRun || option.Name == "--test-data") continue;
            if (sample.IsRefused || !option.Affects(Effect.Rows | Effect.Model | Effect.Training)) continue;
            JobOutcome resumed = await jobs.RunAsync($"--model mlp {sample.Needs}", $"{sample.Option} {sample.Value}", resumes: true);
            bool isNamed = resumed.Summary?.Notices.Any(notice => notice.Text.Contains(option.Name, StringComparison.Ordinal)) == true;
            if (resumed.Refusal is null && !isNamed) silent.Add($"{sample}");
        }

        Assert.Empty(silent);
    }

    [Fact]
    public void No_comparison_depends_on_a_help_section()
    {
        string[] files = ["JobChanges", "RankOptions", "ResumeRules", "FinishedJob", "RunExtension", "FoldStore"];
        Assert.All(files, static name =>
        {
            string file = Directory.GetFiles(Repository.PathOf("src/Skein.Jobs"), $"{name}.cs", SearchOption.AllDirectories).Single();
            Assert.DoesNotMatch(@"HelpGroup|Declared\.Group|JobOption\.Of\(", File.ReadAllText(file));
        });

        // The help lists these in the opposite order.
        var job = new JobSpec { Optimizer = "sgd", MaxSteps = 3, Lora = 2 };
        Assert.Equal("--lora 2\n--max-steps 3\n--optimizer sgd\n--seed 0", FoldStore.DescribeOptions(job));
    }

    [Fact]
    public async Task Folds_under_the_key_of_a_release_are_reused()
    {
        JobSpec job = Job with { Folds = 2 };
        (string checksum, _) = await TrainAsync(job);
        string file = Path.Combine(job.RunDirectory!, Core.Runs.RunFiles.Folds);
        string folds = await File.ReadAllTextAsync(file);
        await File.WriteAllTextAsync(file, Regex.Replace(folds, "[0-9a-f]{64}", ComputeReleasedKey(job)));

        Assert.Equal((checksum, 2), await TrainAsync(job with { Resume = true, CheckpointEvery = 500 }));
    }

    // As releases 0.3.0 and 0.4.0 computed it.
    private static string ComputeReleasedKey(JobSpec job)
    {
        using TaskData data = WorkerData.LoadAsync(Planned.Resolve(job), CancellationToken.None).GetAwaiter().GetResult().Data;
        string options = $$"""
            {
              "format": "skein-job",
              "version": 1,
              "workload": {{System.Text.Json.JsonSerializer.Serialize(job.Workload)}},
              "batch_size": 12,
              "target": "label",
              "folds": 2,
              "max_steps": 2
            }
            """;
        using var bytes = new MemoryStream();
        bytes.Write(Encoding.UTF8.GetBytes($"{options.ReplaceLineEndings()}\n{data.Splits!.Train.Checksum}"));
        data.Splits.Split!.TrainingKeys().Write(bytes);
        return Convert.ToHexStringLower(SHA256.HashData(bytes.ToArray()));
    }

    private static TheoryDataRow<string> Mark(TheoryDataRow<string> row, bool isPlain) =>
        isPlain ? row : row.WithTrait("Duration", "Long");

    // No option has this value by default, and the comparisons do not check it.
    private static JobSpec Change(JobSpec job, JobOption option)
    {
        if (option.ValueType == typeof(bool)) return job.With(option.Name, "true");
        return job.With(option.Name, option.Name == "--set" ? "size=7" : "7");
    }

    /// <summary>Returns the checksum, and the number of steps of the folds and the final fit.</summary>
    private static async Task<(string Checksum, int Steps)> TrainAsync(JobSpec job)
    {
        int steps = 0;
        await using var cluster = new ThreadCluster(job, workers: 1);
        cluster.Logged = (_, line) => Interlocked.Add(ref steps, ProgressLine.Matches(line) ? 1 : 0);
        Assert.All(await cluster.RunAsync(), Assert.Null);
        return (TrainSummary.Read(job.RunDirectory!)!.ParameterChecksum, steps);
    }
}
