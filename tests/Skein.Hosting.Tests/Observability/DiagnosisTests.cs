using System.Text.Json;
using Skein.Hosting.Observability;
using Skein.TestKit;

namespace Skein.Hosting.Tests.Observability;

/// <summary>
/// Run folders that are made up, with one thing wrong: the diagnosis names it, and what the run gains without it is what the same folder
/// shows that never had it. The benchmark <c>diagnose</c> does the same over real processes.
/// </summary>
public sealed class DiagnosisTests : IDisposable
{
    private const int Steps = 300;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-diagnosis-").FullName;

    public static TheoryData<string, int?, string> Faults => new()
    {
        { "straggler", 2, "data" },
        { "straggler", 1, "backward" },
        { "uneven-batch", 1, "" },
        { "busy-core", 0, "" },
        { "input-bound", null, "data" },
        { "slow-checkpoint", null, "checkpoint" },
        { "too-many-threads", null, "" },
    };

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [MemberData(nameof(Faults))]
    [Trait("Tier", "Full")]
    public void A_slow_run_is_explained_and_its_gain_predicted(string cause, int? rank, string phase)
    {
        Finding found = Assert.Single(Diagnosis.Of(Write("slow", 1, Change)));
        Assert.Equal((cause, rank), (found.Cause, found.Rank));
        Assert.Equal(phase, found.Phase ?? "");
        string healthy = Write("healthy", 2, static _ => { });
        Assert.Empty(Diagnosis.Of(healthy));
        double slow = SecondsOf("slow"), without = SecondsOf("healthy"), predicted = slow * (1 - found.ExpectedGain!.Value);
        Assert.InRange(predicted / without, 0.9, 1.1);

        void Change(Line line)
        {
            bool isRank = rank is null || line.Rank == rank;
            switch (cause)
            {
                case "straggler" when isRank && phase == "data": line.Data += 0.02; break;
                case "straggler" when isRank: line.Backward *= 3; break;
                case "uneven-batch": line.Take(isRank ? 48 : 8); break;
                case "busy-core" when isRank: line.WaitForCore(1); break;
                case "too-many-threads": line.Threads = 8; line.WaitForCore(1); break;
                case "input-bound": line.Data += 0.008; break;
                case "slow-checkpoint" when line.Step % 10 == 0: line.Checkpoint = 0.1; break;
            }
        }
    }

    [Theory]
    [InlineData(0.55, 0.55, "core; the other ranks waited 2")]
    [InlineData(0, 0.9, "rank 2; the other ranks waited 0%")]
    public void A_busy_core_is_found_while_other_ranks_are_disturbed_too(double first, double last, string evidence)
    {
        double[] waits = [first, 1, last];
        Finding found = Assert.Single(Diagnosis.Of(Write("busy", 1, line => line.WaitForCore(waits[line.Rank]))));
        Assert.Equal(("busy-core", 1), (found.Cause, found.Rank));
        Assert.Contains(evidence, found.Evidence, StringComparison.Ordinal);
        // So it is when three ranks share two cores.
        Assert.Empty(Diagnosis.Of(Write("few", 1, line =>
        {
            line.Cores = 2;
            line.WaitForCore(waits[line.Rank]);
        })));
    }

    [Fact]
    public void Time_slices_that_a_rank_loses_in_collectives_are_not_taken_for_communication()
    {
        Finding found = Assert.Single(Diagnosis.Of(Write("busy", 1, static line =>
        {
            if (line.Rank != 1) return;
            line.WaitForCore(0.7);
            line.LostSlice = line.Step % 4 == 0 ? 0 : 0.004;
        })));
        Write("healthy", 2, static _ => { });
        Assert.InRange(SecondsOf("busy") * (1 - found.ExpectedGain!.Value) / SecondsOf("healthy"), 0.98, 1.02);
    }

    [Fact]
    public void A_rank_that_rests_while_another_has_no_core_is_no_measure_of_the_work()
    {
        Finding found = Assert.Single(Diagnosis.Of(Write("busy", 1, static line =>
        {
            if (line.Rank == 1) line.WaitForCore(1);
            else if (line.Step % 5 == line.Rank) line.Backward *= 1.8;
        })));
        Write("healthy", 2, static _ => { });
        Assert.InRange(SecondsOf("busy") * (1 - found.ExpectedGain!.Value) / SecondsOf("healthy"), 0.96, 1.04);
    }

    [Fact]
    public void A_link_with_a_tenth_of_the_others_speed_is_named()
    {
        string run = Write("slow", 1, static _ => { }, communication: 0.05);
        for (int rank = 0; rank < 3; rank++)
        {
            new MadeUpRecorder(rank, 3).Sent((rank + 1) % 3, 100_000_000, rank == 2 ? 10 : 1).Write(run, 10);
        }

        Finding found = Assert.Single(Diagnosis.Of(run));
        Assert.Equal(("slow-link", 2), (found.Cause, found.Rank));
        Assert.StartsWith("rank 2 sends 10 MB/s to rank 0", found.Evidence, StringComparison.Ordinal);
        Write("healthy", 2, static _ => { }, communication: 0.005);
        Assert.InRange(SecondsOf("slow") * (1 - found.ExpectedGain!.Value) / SecondsOf("healthy"), 0.98, 1.02);
    }

    [Fact]
    public void A_host_that_is_busy_as_a_whole_is_told_of_and_is_no_finding()
    {
        var told = new List<string>();
        Assert.Empty(Diagnosis.Of(Write("busy", 1, static line => line.WaitForCore(1)), told.Add));
        MessageAssert.Names("every rank…core…46%", Assert.Single(told));
    }

    [Fact]
    public void No_disk_makes_a_step_shorter_than_the_work_of_its_cores()
    {
        Finding found = Assert.Single(Diagnosis.Of(
            Write("busy", 1, static line => (line.Checkpoint, line.Processor, line.Cores) = (0.09, 0.05, 3))));
        Assert.Equal(0.5, found.ExpectedGain!.Value, 0.01);
    }

    [Fact]
    public void A_rank_that_becomes_slow_is_found_with_its_step()
    {
        Finding found = Assert.Single(Diagnosis.Of(
            Write("late", 1, static line => line.Backward *= line is { Rank: 1, Step: > 100 } ? 5 : 1)));
        Assert.Equal(("straggler", 1, "backward"), (found.Cause, found.Rank, found.Phase));
        Assert.InRange(found.SinceStep!.Value, 99, 103);
    }

    [Fact]
    public void Memory_that_grows_the_same_samples_and_a_bad_batch_are_found()
    {
        Finding leak = Assert.Single(Diagnosis.Of(
            Write("leak", 1, static line => line.Memory += line.Rank == 1 ? line.Step * 2_000_000 : 0)));
        Assert.Equal(("leak", 1), (leak.Cause, leak.Rank));
        Assert.Contains("grows by 2.0", leak.Evidence, StringComparison.Ordinal);
        leak = Assert.Single(Diagnosis.Of(Write("leak", 1, static line => line.Memory += line.Rank * line.Step * 2_000_000L)));
        Assert.StartsWith("the memory of rank 1, 2 grows", leak.Evidence, StringComparison.Ordinal);
        Finding same = Assert.Single(Diagnosis.Of(Write("same", 1, static line => line.Loss = 2.0 / line.Step)));
        Assert.Equal("same-samples", same.Cause);
        Finding bad = Assert.Single(Diagnosis.Of(Write("bad", 1, static line => line.Loss *= line is { Rank: 2, Step: 200 } ? 300 : 1)));
        Assert.Equal(("bad-batch", 2, 200), (bad.Cause, bad.Rank, bad.SinceStep));
    }

    [Theory]
    [InlineData(0.4, false)]
    [InlineData(4, true)]
    public void A_rank_that_joined_late_has_a_bad_batch_only_if_its_loss_is_far_from_zero(double spike, bool isFound)
    {
        string run = Write("joined", 1, line => line.Loss = line is { Rank: 1, Step: 200 } ? spike : 0.02 * line.Loss);
        string file = Path.Combine(run, "rank-1.metrics.jsonl");
        File.WriteAllLines(file, File.ReadAllLines(file)[100..]);
        Assert.Equal(isFound, Diagnosis.Of(run).Any(static found => found.Cause == "bad-batch"));
    }

    [Fact]
    public void One_thread_for_each_pair_of_logical_processors_leaves_no_core_idle() =>
        Assert.Empty(Diagnosis.Of(Write("paired", 1, static line => (line.Cores, line.Backward) = (6, line.Backward + 0.02))));

    [Fact]
    public void Cores_without_work_and_a_disk_that_fails_are_found()
    {
        Finding idle = Assert.Single(Diagnosis.Of(
            Write("idle", 1, static line => (line.Cores, line.Backward) = (16, line.Backward + 0.02))));
        Assert.Equal("idle-cores", idle.Cause);
        Assert.StartsWith("13 of 16 cores", idle.Evidence, StringComparison.Ordinal);
        string run = Write("disk", 1, static _ => { });
        File.WriteAllText(Path.Combine(run, "rank-2.log"), "skein: the checkpoint failed: Input/output error : '/data/part-2'\n");
        Finding disk = Assert.Single(Diagnosis.Of(run));
        Assert.Equal(("failing-disk", 2), (disk.Cause, disk.Rank));
    }

    [Fact]
    public void A_rank_that_trains_otherwise_than_the_others_is_found()
    {
        Finding rate = Assert.Single(Diagnosis.Of(
            Write("rate", 1, static line => line.Rate = line is { Rank: 1, Step: >= 50 } ? 0.1 : 0.01)));
        Assert.Equal(("other-learning-rate", 1, 50), (rate.Cause, rate.Rank, rate.SinceStep));
        Finding loss = Assert.Single(Diagnosis.Of(Write("loss", 1, static line => line.Loss *= line is { Rank: 2, Step: >= 100 } ? 3 : 1)));
        Assert.Equal(("odd-loss", 2), (loss.Cause, loss.Rank));
        Assert.InRange(loss.SinceStep!.Value, 60, 140);
    }

    [Fact]
    public void A_client_that_changes_the_model_too_much_is_found_and_others_are_not()
    {
        Assert.Equal(("poisoned-client", 7), Rounds(static round => (7, 9.5)));
        Assert.Null(Rounds(static round => (round % 5, 9.5)));
        Assert.Null(Rounds(static round => (7, 2.5)));
        Assert.Null(Rounds(static round => (null, 9.5)));

        (string, int?)? Rounds(Func<int, (int? Client, double Times)> largest)
        {
            File.WriteAllLines(Path.Combine(directory, "metrics.jsonl"), Enumerable.Range(1, 20).Select(round => JsonSerializer.Serialize(
                new { round, largest_update_client = largest(round).Client, largest_update_times_median = largest(round).Times })));
            return Diagnosis.Of(directory) is [var found] ? (found.Cause, found.Rank) : null;
        }
    }

    [Fact]
    public void A_loss_that_grows_and_stays_is_found_and_one_that_comes_back_is_not()
    {
        Finding found = Assert.Single(Diagnosis.Of(Write("grows", 1, static line => line.Loss += line.Step >= 200 ? line.Step : 0)));
        Assert.Equal(("diverging-loss", 200), (found.Cause, found.SinceStep));
        Assert.Empty(Diagnosis.Of(Write("back", 1, static line => line.Loss += line.Step is > 200 and < 250 ? 10 : 0)));
        Assert.Empty(Diagnosis.Of(Write("tiny", 1, static line => line.Loss *= line.Step < 200 ? 1e-4 : 1e-2)));
    }

    [Fact]
    public void Ranks_that_all_wait_for_the_network_are_told_what_half_the_bytes_would_gain()
    {
        string run = WriteNetworkBound(static _ => { }, seconds: 0.02, elements: 500_000);
        Finding found = Assert.Single(Diagnosis.Of(run));
        Assert.Equal(("communication-bound", 5), (found.Cause, found.Remedies.Count));
        Write("half", 2, static _ => { }, communication: 0.01);
        Assert.InRange(SecondsOf("slow") * (1 - found.ExpectedGain!.Value) / SecondsOf("half"), 0.98, 1.02);
    }

    [Theory]
    [InlineData("ddp", true)]
    [InlineData("auto", false)]
    public void Small_buckets_on_a_slow_network_get_the_remedies_that_their_strategy_accepts(string strategy, bool mayChange)
    {
        string run = WriteNetworkBound(static _ => { }, seconds: 0.1, elements: 500);
        File.WriteAllText(Path.Combine(run, "config.json"), JsonSerializer.Serialize(new { strategy }));

        Finding found = Assert.Single(Diagnosis.Of(run));

        Assert.Equal("communication-bound", found.Cause);
        string advice = string.Join('\n', found.Remedies.Select(static remedy => remedy.What).Append(found.Remedy));
        Assert.Equal(mayChange, advice.Contains("--compression", StringComparison.Ordinal));
        Assert.Equal(mayChange, advice.Contains("--strategy auto", StringComparison.Ordinal));
    }

    [Fact]
    public void Ranks_that_wait_for_both_the_network_and_their_cores_are_not_called_healthy()
    {
        var notes = new List<string>();
        Assert.Empty(Diagnosis.Of(WriteNetworkBound(static line => line.WaitForCore(1), seconds: 0.02, elements: 500_000), notes.Add));
        MessageAssert.Names("communication…network…cores", Assert.Single(notes));
    }

    [Fact]
    public void Long_waits_for_parameter_servers_are_found_without_recorded_calls() =>
        Assert.Equal("communication-bound", Assert.Single(Diagnosis.Of(Write("slow", 1, static _ => { }, communication: 0.1))).Cause);

    [Fact]
    public void A_live_run_whose_loss_never_falls_is_not_called_healthy()
    {
        var notes = new List<string>();
        Assert.Empty(Diagnosis.Of(Write("flat", 1, static line => line.Loss = 2.3 + (0.001 * line.Loss)), notes.Add));
        MessageAssert.Names("loss…2.3…learning rate", Assert.Single(notes));
    }

    [Fact]
    public void A_balanced_run_is_not_told_to_balance()
    {
        string run = Write("slow", 1, static line => line.Backward *= line.Rank == 1 ? 5 : 1);
        Assert.Contains("--balance", Assert.Single(Diagnosis.Of(run)).Remedy, StringComparison.Ordinal);
        File.WriteAllLines(Path.Combine(run, "choices.jsonl"), ["""{"step":9,"name":"batch_shares","value":"32,1,31"}"""]);
        Assert.DoesNotContain("--balance", Assert.Single(Diagnosis.Of(run)).Remedy, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("none 1 0", false)]
    [InlineData("int8 8 0", true)]
    public void A_growing_loss_is_blamed_on_auto_only_if_it_chose_a_lossy_method(string value, bool isBlamed)
    {
        string run = Write("grows", 1, static line => line.Loss += line.Step >= 200 ? line.Step : 0);
        File.WriteAllLines(Path.Combine(run, "choices.jsonl"), [JsonSerializer.Serialize(new { step = 9, name = "strategy", value })]);
        Assert.Equal(isBlamed, Assert.Single(Diagnosis.Of(run)).Remedy.Contains("--strategy auto", StringComparison.Ordinal));
    }

    [Fact]
    public void A_rank_that_becomes_slow_after_another_has_gone_for_good_is_found()
    {
        string run = Write("elastic", 1, static line => line.Backward *= line is { Rank: 2, Step: > 100 } ? 5 : 1);
        string lost = Path.Combine(run, "rank-1.metrics.jsonl");
        File.WriteAllLines(lost, File.ReadAllLines(lost)[..50]);
        File.WriteAllLines(Path.Combine(run, "membership.jsonl"), ["""{"step":0,"members":[0,1,2]}""", """{"step":50,"members":[0,2]}"""]);
        Finding found = Assert.Single(Diagnosis.Of(run));
        Assert.Equal(("straggler", 2), (found.Cause, found.Rank));
    }

    [Theory]
    [InlineData("dp=3,pp=1", 0, true)]
    [InlineData("dp=1,pp=16", 0, false)]
    [InlineData("dp=1,pp=3", 100, true)]
    public void A_stage_of_a_pipeline_is_compared_with_its_own_first_steps(string mesh, int since, bool isSlow)
    {
        string run = Write("stages", 1, line => line.Backward *= line.Rank == 1 && line.Step > since ? 5 : 1);
        File.WriteAllText(Path.Combine(run, "config.json"), JsonSerializer.Serialize(new { mesh }));
        Assert.Equal(isSlow ? [("straggler", 1)] : [], Diagnosis.Of(run).Select(static found => (found.Cause, found.Rank)));
    }

    private double SecondsOf(string run) => File.ReadLines(Path.Combine(directory, run, "metrics.jsonl"))
        .Sum(static line => JsonElement.Parse(line).GetProperty("step_seconds").GetDouble());

    private string WriteNetworkBound(Action<Line> change, double seconds, int elements)
    {
        string run = Write("slow", 1, change, communication: seconds);
        for (int rank = 0; rank < 3; rank++)
        {
            var recorder = new MadeUpRecorder(rank, 3);
            for (int call = 0; call < 30; call++) recorder.AllReduce(call, call + seconds, elements);
            recorder.Write(run, 30);
        }

        return run;
    }

    /// <summary>Writes what three ranks would, which compute for about 10 ms a step and wait for each other.</summary>
    private string Write(string name, int seed, Action<Line> change, double communication = 0.0005)
    {
        string run = Directory.CreateDirectory(Path.Combine(directory, name)).FullName;
        var random = new Random(seed);
        var lines = Enumerable.Range(0, 3).Select(static _ => new List<string>()).ToArray();
        for (int step = 1; step <= Steps; step++)
        {
            Line[] ranks = [.. Enumerable.Range(0, 3).Select(rank => new Line(rank, step, random))];
            foreach (Line line in ranks) change(line);
            double longest = ranks.Max(static line => line.Own + line.LostSlice);
            foreach (Line line in ranks) lines[line.Rank].Add(line.ToJson(longest - line.Own + communication));
        }

        for (int rank = 0; rank < 3; rank++)
        {
            File.WriteAllLines(Path.Combine(run, rank == 0 ? "metrics.jsonl" : $"rank-{rank}.metrics.jsonl"), lines[rank]);
        }

        return run;
    }

    private sealed class Line(int rank, int step, Random random)
    {
        public int Rank => rank;
        public int Step => step;
        public int Samples { get; private set; } = 21;
        public double Data { get; set; } = 0.0002;
        public double Forward { get; set; } = 0.003 * (1 + (0.1 * random.NextDouble()));
        public double Backward { get; set; } = 0.006 * (1 + (0.1 * random.NextDouble()));
        public double Checkpoint { get; set; }
        public double Processor { get; set; }
        public double CoreWait { get; set; }
        public double LostSlice { get; set; }
        public long Memory { get; set; } = 400_000_000 + random.Next(20_000_000);
        public int Threads { get; set; } = 1;
        public int Cores { get; set; } = 4;
        public double Rate { get; set; } = 0.01;
        public double Loss { get; set; } = 2.3 * Math.Exp(-0.01 * step) * (1 + (0.5 * random.NextDouble()));
        public double Own => Data + Forward + Backward + Checkpoint + 0.0005;

        public void Take(int samples)
        {
            (Forward, Backward) = (Forward * samples / Samples, Backward * samples / Samples);
            Samples = samples;
        }

        public void WaitForCore(double timesWork)
        {
            CoreWait = timesWork * (Forward + Backward);
            Backward += CoreWait;
        }

        public string ToJson(double communication) => JsonSerializer.Serialize(new
        {
            step,
            loss = Loss,
            own_loss = Loss,
            own_samples = Samples,
            learning_rate = Rate,
            threads = Threads,
            cores = Cores,
            samples = 64,
            step_seconds = Own + communication,
            data_seconds = Data,
            forward_seconds = Forward,
            backward_seconds = Backward,
            communication_seconds = communication,
            optimizer_seconds = 0.0005,
            checkpoint_seconds = Checkpoint,
            cpu_seconds = Processor,
            core_wait_seconds = CoreWait + LostSlice,
            rss_bytes = Memory,
        });
    }
}
