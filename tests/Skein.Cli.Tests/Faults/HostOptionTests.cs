using Skein.Collectives;
using Skein.Core.Notices;
using Skein.Jobs.Resolving;
using Skein.Jobs.Specification;
using Skein.TestKit;

namespace Skein.Cli.Tests.Faults;

/// <summary>Hosts whose options differ are refused by name, or train the model that equal hosts would.</summary>
[Trait("Tier", "Full")]
public sealed class HostOptionTests : IDisposable
{
    private const string Network = "--model mlp --strategy ddp", Sharded = "--strategy sharded", Servers = "--strategy parameter-server";
    private const string Push = "--strategy gossip --gossip push", Trees = "--model trees --strategy ddp";

    // The options in which hosts may differ. Every other option must be refused with its value from OptionSamples or from Shared.
    private static readonly OptionSample[] Local =
    [
        new("--workload", "{folder}/copy.csv"), new("--run-dir", "{run}-elsewhere"), new("--workers", "2"), new("--device", "cpu"),
        new("--gradient-accumulation", "2"), new("--activation-checkpointing", "true"), new("--offload-optimizer", "true", Sharded),
        new("--tf32", "true"), new("--deterministic", "true"), new("--detect-anomaly", "true"), new("--allow-non-finite", "true"),
        new("--validation-metrics", "true"), new("--skip-bad-rows", "true"), new("--transport", "tcp"), new("--grace", "20"),
        new("--keep", "1"), new("--keep-every", "4", "--checkpoint-every 2 --keep 1"),
        new("--checkpoint-sync", "true", "--checkpoint-every 2"), new("--planned-step", "1"), new("--straggler", "1:1.5"),
        new("--hang-after", "600"), new("--on-hang", "go-on", "--hang-after 600"), new("--trace", "steps=1..2"),
        new("--chaos", "kill:every=9min"), new("--chaos-seed", "1", "--chaos kill:every=9min"), new("--restarts", "1", Push),
        // A cluster of threads opens no endpoint for metrics.
        new("--metrics-port", "9"), new("--metrics-listen", "127.0.0.1", "--metrics-port 9"), new("--otlp", "http://127.0.0.1:9"),
        new("--servers", "2", Servers),
        // A CSV file has no sheets, so this gives the same rows.
        new("--sheet", "first"),
    ];

    // Also local, but they need a launcher, a bucket or an address.
    private static readonly string[] LocalElsewhere = ["--preemptible", "--s3-endpoint", "--coordinator"];

    private static readonly OptionSample[] Shared =
    [
        new("--verify-replicas", "2"), new("--balance", "true"), new("--local-data", "true"), new("--checkpoint-interval", "1h"),
        new("--unfused", "true"), new("--allow-negative", "true"), new("--resume", "true"),
        new("--redundancy", "2", $"{Sharded} --elastic 2:2"), new("--gradient-accumulation", "2", Sharded),
        new("--gradient-accumulation", "2", $"{Sharded} --zero 2"), new("--activation-checkpointing", "true", "--strategy tensor"),
        new("--target", "b", Trees), new("--validation-split", "0.4", Trees), new("--ignore", "a", "--model auto"),
        new("--target", "b", Servers), new("--validation-split", "0.4", Servers), new("--learning-rate", "0.5", Servers),
        new("--max-steps", "2", Servers), new("--ignore", "a", Push), new("--validation-split", "0.4", "--elastic 2:2"),
    ];

    // These spell out what the other host has by default.
    private static readonly OptionSample[] Defaults =
    [
        new("--task", "classification"), new("--validation-split", "0.2"), new("--positive", "1"), new("--column", "a:number"),
        new("--target", "Y"), new("--separator", ","), new("--header", "true"), new("--decimal", "."),
        new("--encoding", "utf-8"), new("--seed", "0"), new("--bucket-mib", "25"), new("--algorithm", "auto"),
        new("--backend", "host"), new("--checkpoint-interval", "600s"), new("--compression", "none"),
        new("--gradient-accumulation", "1", Sharded), new("--gradient-accumulation", "2", $"{Sharded} --zero 1"),
        new("--task", "classification", Trees), new("--checkpoint-interval", "1h", Trees), new("--tree-option", "num_threads=1", Trees),
        new("--task", "classification", "--elastic 2:2"), new("--task", "classification", Servers), new("--precision", "fp32", Servers),
    ];

    private readonly TableJobs jobs = new();
    private readonly Dictionary<string, TrainSummary> ofEqualHosts = [];

    public HostOptionTests() => LibraryBoundary.EnterCommand();

    public static IEnumerable<TheoryDataRow<string>> Strategies =>
        from variant in StrategyVariant.All.DistinctBy(static variant => variant.Command)
        where variant.Workers > 1 && !variant.Command.Contains("async", StringComparison.Ordinal)
        let row = new TheoryDataRow<string>(variant.Command)
        select variant.Command is "sharded --zero 3" or "gossip --gossip push" ? row : row.WithTrait("Duration", "Long");

    private static IEnumerable<OptionSample> Refused =>
        OptionSamples.All.Where(static sample => !IsLocal(sample.Option)).Concat(Shared);

    public void Dispose() => jobs.Dispose();

    [Fact]
    public void Every_option_is_compared_unless_it_is_listed_as_local()
    {
        IEnumerable<string> decided = Refused.Concat(Local).Select(static sample => sample.Option).Union(LocalElsewhere);
        Assert.Equal(OptionSamples.Settable.Select(static option => option.Name).Order(), decided.Order());

        ValidatedJob job = JobResolver.Validate(jobs.CreateSpec($"{Sharded} --elastic 2:2 --zero 1"), worldSize: 2);
        var place = new ProcessGroupOptions { WorldSize = 2, LocalWorldSize = 1 };
        var first = RankOptions.Of(job, place);
        string[] neverCompared = [.. from option in JobOption.All where option.Declared.Locality == Locality.Host select option.Name];
        Assert.All(neverCompared, static option => Assert.True(IsLocal(option), option));
        // Two hosts cannot run these, because the one with the option refuses it by itself.
        Assert.All(Refused.Where(static sample => sample.IsRefused), sample =>
        {
            var other = RankOptions.Of(job with { Spec = job.Spec.With(sample.Option, sample.Value) }, place);
            Assert.Equal(sample.Option, Assert.Single(first.FindDifferences(other)).Name);
        });
    }

    [Theory]
    [InlineData("--target --verify-replicas --checkpoint-every --resume")]
    [InlineData("", Traits = ["Duration", "Long"])]
    public async Task A_difference_is_refused_by_name_on_both_hosts_and_changes_no_file(string only)
    {
        List<string> faults = [];
        foreach (OptionSample sample in Select(Refused, only).Where(static sample => !sample.IsRefused))
        {
            (JobSpec first, JobSpec second) = CreateHosts(sample);
            if (!CanMeet(sample, second)) continue;
            Exception?[] ends = await RunAsync(first, second);
            bool isNamed = ends.All(end => end is UsageException && end.Message.Contains(sample.Option, StringComparison.Ordinal));
            if (!isNamed) faults.Add($"{sample}: {string.Join("; ", ends.Select(static end => end?.Message ?? "trained"))}");
            else if (Directory.EnumerateFiles(first.RunDirectory!, "*", SearchOption.AllDirectories).Any()) faults.Add($"{sample}: files");
        }

        Assert.True(faults.Count == 0, string.Join('\n', faults));
    }

    [Theory]
    [InlineData("--validation-split --keep")]
    [InlineData("", Traits = ["Duration", "Long"])]
    public async Task An_allowed_difference_gives_the_model_of_equal_hosts(string only)
    {
        List<string> faults = [];
        foreach (OptionSample sample in Select([.. Local, .. Defaults], only))
        {
            for (int host = 0; host < 2; host++)
            {
                (JobSpec without, JobSpec with) = CreateHosts(sample);
                JobSpec first = host == 0 ? with : without;
                Exception?[] ends = await RunAsync(first, host == 0 ? without : with);
                if (ends.OfType<Exception>().FirstOrDefault() is { } error) faults.Add($"{sample} on host {host}: {error.Message}");
                else if (!await IsModelOfEqualHostsAsync(sample, first)) faults.Add($"{sample} on host {host}: another model");
            }
        }

        Assert.True(faults.Count == 0, string.Join('\n', faults));
    }

    [Theory]
    [MemberData(nameof(Strategies))]
    public async Task Every_strategy_compares_its_hosts(string command)
    {
        StrategyVariant variant = StrategyVariant.All.First(one => one.Command == command);
        JobSpec job = variant.Configure(jobs.CreateSpec("--model mlp --batch-size 12"));
        JobSpec other = job with { Target = "b" };
        await using var cluster = new ThreadCluster(job, variant.Workers) { HasSeparateHosts = true, JobOfOthers = other };

        Assert.All(await cluster.RunAsync(), static end => MessageAssert.Names("--target", Assert.IsType<UsageException>(end).Message));
    }

    [Theory]
    [InlineData("--target b", "rank 0 has --target y, but rank 2 has --target b")]
    [InlineData("--ignore a", "rank 0 has no --ignore, but rank 2 has --ignore a", Traits = ["Duration", "Long"])]
    [InlineData("--redundancy 1", "rank 0 has no --redundancy, but rank 2 has --redundancy 1", Traits = ["Duration", "Long"])]
    [InlineData("--task classification --resume true", null, Traits = ["Duration", "Long"])]
    public async Task An_elastic_job_continues_without_a_joiner_that_differs(string options, string? refusal)
    {
        JobSpec job = jobs.CreateSpec($"{Network} --elastic 2:3 --max-steps 400 --epochs 400 --batch-size 6");
        await using var cluster = new ThreadCluster(job, workers: 2) { HasSeparateHosts = true };
        int joiner = 0;
        cluster.Stepped = (_, step) => joiner = step == 2 && joiner == 0 ? cluster.Join(job.WithOptions(options)) : joiner;

        Assert.All(await cluster.RunAsync(), Assert.Null);

        Exception? end = await cluster.EndOfAsync(joiner);
        if (refusal is null) Assert.Null(end);
        else MessageAssert.Names($"cannot join…{refusal}", Assert.IsType<UsageException>(end).Message);
    }

    [Fact]
    public async Task A_refusal_shows_no_path_or_setting_that_may_hold_a_password()
    {
        JobSpec first = jobs.CreateSpec($"{Network} --checkpoint-dir {{folder}}/secret-1");
        JobSpec second = first with { CheckpointDirectory = $"{first.CheckpointDirectory}-2" };
        Assert.All(await RunAsync(first, second), static end => Assert.Equal(
            "rank 0 has --checkpoint-dir, but rank 1 has another --checkpoint-dir: give every host the same options", end!.Message));

        ValidatedJob job = JobResolver.Validate(first);
        var host = RankOptions.Of(job with { Spec = job.Spec with { Set = ["key=secret"], Functions = "http://a:secret@b" } }, new());
        Assert.DoesNotContain("secret", System.Text.Json.JsonSerializer.Serialize(host), StringComparison.Ordinal);
    }

    [Fact]
    public void Hosts_with_local_data_may_read_their_files_differently()
    {
        JobSpec first = jobs.CreateSpec($"{Trees} --local-data true");
        ValidatedJob job = JobResolver.Validate(first, worldSize: 2);
        var other = RankOptions.Of(JobResolver.Validate(first with { Separator = ";", Workload = "other/" }, worldSize: 2), new());

        Assert.Empty(RankOptions.Of(job, new()).FindDifferences(other));
        Assert.Equal(";", RankOptions.Of(job, new()).CopyTo(job with { Spec = first with { Separator = ";" } }).Spec.Separator);
    }

    private static bool IsLocal(string option) => LocalElsewhere.Contains(option) || Local.Any(sample => sample.Option == option);

    private static IEnumerable<OptionSample> Select(IEnumerable<OptionSample> samples, string only) =>
        only == "" ? samples : samples.Where(sample => only.Split(' ').Contains(sample.Option));

    private static async Task<Exception?[]> RunAsync(JobSpec first, JobSpec second)
    {
        // A host that refuses its own options would leave the other one waiting.
        JobResolver.Validate(first, worldSize: 2);
        JobResolver.Validate(second, worldSize: 2);
        await using var cluster = new ThreadCluster(first, workers: 2) { HasSeparateHosts = true, JobOfOthers = second };
        return await cluster.RunAsync();
    }

    // A host that refuses its own options never joins, and only a launcher makes a job elastic.
    private static bool CanMeet(OptionSample sample, JobSpec second) =>
        sample.Option != "--elastic" && Record.Exception(() => JobResolver.Validate(second, worldSize: 2)) is null;

    private (JobSpec Without, JobSpec With) CreateHosts(OptionSample sample)
    {
        JobSpec without = jobs.CreateSpec($"{Network} {sample.Needs}");
        string value = sample.Value.Replace("{folder}", Path.GetDirectoryName(without.Workload)).Replace("{run}", without.RunDirectory);
        return (without, without.With(sample.Option, value));
    }

    private async Task<bool> IsModelOfEqualHostsAsync(OptionSample sample, JobSpec first)
    {
        // Its result depends on timing.
        if (sample.Needs == Push) return true;
        if (!ofEqualHosts.TryGetValue(sample.Needs, out TrainSummary? expected))
        {
            JobSpec equal = CreateHosts(sample).Without;
            Assert.All(await RunAsync(equal, equal), Assert.Null);
            ofEqualHosts[sample.Needs] = expected = TrainSummary.Read(equal.RunDirectory!)!;
        }

        TrainSummary found = TrainSummary.Read(first.RunDirectory!)!;
        // Micro-batches change the rounding.
        if (sample.Option == "--gradient-accumulation") return Math.Abs(found.TestLoss - expected.TestLoss) < 1e-5;
        return found.ParameterChecksum == expected.ParameterChecksum;
    }
}
