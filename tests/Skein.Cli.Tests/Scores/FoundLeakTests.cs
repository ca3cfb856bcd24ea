using System.Globalization;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Cli.Tests.Faults;
using Skein.Core.Notices;
using Skein.Data.Schemas;
using Skein.Jobs.Federated;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Federated.Tasks;

namespace Skein.Cli.Tests;

/// <summary>A group or a drift that Skein finds decides the score, and no split keeps rows from the saved model that it needs.</summary>
[Trait("Tier", "Full")]
public sealed class FoundLeakTests : IDisposable
{
    private const int Patients = 100, Visits = 6;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-leaks-").FullName;

    private string Run => Path.Combine(folder, "run");

    private JobSpec OfVisits => new() { Workload = WriteVisits(), Target = "ill", Model = "trees", RunDirectory = Run };

    private JobSpec OfPrices => new() { Workload = WritePrices("past.csv", 0, 400), Target = "price", Model = "trees", RunDirectory = Run };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("trees", null, 120)]
    [InlineData("trees", 3, 600, Traits = ["Duration", "Long"])]
    [InlineData("mlp", null, 120, Traits = ["Duration", "Long"])]
    [InlineData("auto", null, 120, Traits = ["Duration", "Long"])]
    public async Task New_groups_give_the_score_and_known_ones_the_second(string model, int? folds, int rows)
    {
        TrainSummary run = await NewTaskTests.TrainAsync(OfVisits with { Model = model, Folds = folds });

        Assert.Equal(("group", "patient", rows, true), (run.Validation!.Kind, run.Validation.GroupColumn, run.TestRows, run.Refitted));
        // A patient's diagnosis is a coin toss.
        Assert.InRange(run.TestMetrics!["auc"], 0.2, 0.8);
        Assert.NotEqual("better", run.Verdict!.Outcome);
        Assert.InRange(run.RandomSplitMetrics!["auc"], 0.9, 1);
        Assert.Contains("a random split, for rows of a known 'patient': accuracy", run.ForPeople(), StringComparison.Ordinal);
        Assert.DoesNotContain(run.Notices, static notice => notice.Code == "group-leakage");
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task The_saved_model_is_that_of_a_refit_without_the_finding_and_may_replace_itself()
    {
        TrainSummary plain = await NewTaskTests.TrainAsync(OfVisits with { Refit = true, Resolved = "extended-refit=False" });

        TrainSummary found = await NewTaskTests.TrainAsync(OfVisits);

        Assert.Equal(plain.ParameterChecksum, found.ParameterChecksum);
        Assert.Equal(plain.TestMetrics!["auc"], found.RandomSplitMetrics!["auc"]);
        Assert.Equal(("unknown", "better"), (plain.Verdict!.Outcome, plain.RandomSplitVerdict!.Outcome));
    }

    [Fact]
    public async Task Two_workers_resume_to_the_same_scores_and_model()
    {
        JobSpec job = OfVisits with { Trees = 12 };
        TrainSummary whole = await NewTaskTests.TrainAsync(job with { RunDirectory = Path.Combine(folder, "whole") });
        await NewTaskTests.TrainAsync(job with { PauseAt = 0.5 });

        TrainSummary resumed = await ThreadCluster.TrainAsync(job with { Resume = true }, workers: 2);

        Assert.NotNull(resumed.ResumedFromStep);
        Assert.Equal((whole.Validation, whole.ParameterChecksum), (resumed.Validation, resumed.ParameterChecksum));
        Assert.Equal(whole.TestMetrics, resumed.TestMetrics);
        Assert.Equal(whole.RandomSplitMetrics, resumed.RandomSplitMetrics);
    }

    [Fact]
    public async Task A_trial_is_validated_on_new_groups()
    {
        TrainSummary trial = await NewTaskTests.TrainAsync(OfVisits with { ValidationMetrics = true });

        Assert.InRange(trial.ValidationMetrics!["auc"], 0.2, 0.8);
        Assert.Equal((true, null), (trial.Refitted, trial.RandomSplitMetrics));
    }

    [Fact]
    public async Task A_simulated_federation_scores_new_groups_if_it_refits_and_otherwise_claims_no_win()
    {
        string[] train =
            ["train", WriteVisits(), "--target", "ill", "--model", "trees", "--trees", "20", "--strategy", "federated", "--clients", "2"];

        JsonElement plain = await NewTaskTests.JsonAsync([.. train, "--run-dir", Path.Combine(folder, "plain")]);
        JsonElement refitted = await NewTaskTests.JsonAsync([.. train, "--refit", "--run-dir", Run]);

        Assert.Equal("unknown", plain.GetProperty("verdict").GetProperty("outcome").GetString());
        Assert.Equal("patient", refitted.GetProperty("validation").GetProperty("group_column").GetString());
        Assert.InRange(refitted.GetProperty("test_metrics").GetProperty("auc").GetDouble(), 0.2, 0.8);
    }

    [Theory]
    [InlineData("trees", true)]
    [InlineData("trees", false)]
    [InlineData("linear", false, Traits = ["Duration", "Long"])]
    [InlineData("linear", true, Traits = ["Duration", "Long"])]
    public async Task A_site_with_a_drift_scores_its_latest_rows_only_if_the_model_learns_them(string model, bool refits)
    {
        using var federation = new JobFederation();
        string data = WritePrices("past.csv", 0, 400);
        DataSchema schema = SchemaFiles.Draft(new() { Target = "price" }, data, isShared: true);
        var job = new CoordinatorJob { Schema = schema, Model = model, Clients = 1, Refit = refits };
        if (model == "trees") job = job with { Trees = 60 };

        (TrainSummary run, DeviceResult[] sites) = await federation.RunAsync(job, _ => federation.Device("site", data));

        // Trees stay at the last level that they have seen, after which the price rises by 16 or more. A random split gives about 1.
        bool scoresLatestRows = model == "trees" && refits;
        if (scoresLatestRows) Assert.InRange(run.TestMetrics!["rmse"], 8, 25);
        Assert.Equal(!scoresLatestRows, run.Notices.Any(static notice => notice.Kind == NoticeCode.SiteLeakage));
        Assert.All([run.Verdict, sites[0].Verdict], verdict => Assert.Equal(!scoresLatestRows, verdict!.Outcome == "unknown"));
        JsonElement latest = await NewTaskTests.JsonAsync("evaluate", run.RunDirectory, WritePrices("latest.csv", 360, 40));
        Assert.InRange(latest.GetProperty("metrics").GetProperty("rmse").GetDouble(), 0, 6);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_stored_score_without_the_number_of_leaking_sites_keeps_its_metrics()
    {
        using var federation = new JobFederation();
        string data = WritePrices("past.csv", 0, 400);
        DataSchema schema = SchemaFiles.Draft(new() { Target = "price" }, data, isShared: true);
        var job = new CoordinatorJob { Schema = schema, Model = "linear", Clients = 1, Rounds = 2 };
        (TrainSummary first, _) = await federation.RunAsync(job, _ => federation.Device("site", data));
        string sum = Directory.GetFiles(federation.PathOf("state"), "held-out-*", SearchOption.AllDirectories).Max()!;
        File.WriteAllBytes(sum, File.ReadAllBytes(sum)[..^sizeof(long)]);

        (TrainSummary again, _) = await federation.RunAsync(job, _ => federation.Device("site", data));

        Assert.Equal(first.TestMetrics, again.TestMetrics);
        Assert.Contains(first.Notices, static notice => notice.Kind == NoticeCode.SiteLeakage);
        Assert.DoesNotContain(again.Notices, static notice => notice.Kind == NoticeCode.SiteLeakage);
    }

    [Fact]
    public void A_site_keeps_the_random_split_of_a_training_that_has_begun()
    {
        string data = WritePrices("past.csv", 0, 400);
        DataSchema schema = SchemaFiles.Draft(new() { Target = "price" }, data, isShared: true);
        var task = SchemaFederation.Of(new CoordinatorJob { Schema = schema, Model = "trees", Refit = true });
        using var federation = new JobFederation();
        DeviceJob site = federation.Device("site", data);
        string state = site.Options.StateDirectory;
        var random = SiteSplit.Read(site, task, OwnFiles.Find(data, null));
        SiteHistory.Read(state).Save(state, run: 0, random, random.Train);

        Assert.Equal(random.Test!.Rows, ReadTestRows(run: 0));
        Assert.Equal(Enumerable.Range(640, 160), ReadTestRows(run: 1));

        int[] ReadTestRows(int run) =>
            SiteSplit.Read(site, task, OwnFiles.Find(data, null), actsOnLeaks: SiteHistory.Read(state).MayActOnLeak(run)).Test!.Rows;
    }

    [Fact]
    public async Task The_latest_rows_give_the_score_and_the_intervals_cover_later_ones()
    {
        TrainSummary run = await NewTaskTests.TrainAsync(OfPrices);
        string later = WritePrices("next.csv", 400, 130), output = Path.Combine(folder, "out.csv");
        await NewTaskTests.JsonAsync("predict", Run, later, "--interval", "0.9", "--copy", "price", "--output", output);

        Assert.Equal(("time", "day"), (run.Validation!.Kind, run.Validation.TimeColumn));
        // Trees stay at the last level, which rises by 16 in the last fifth. The mean of the other rows lies 40 below that fifth's.
        Assert.InRange(run.TestMetrics!["rmse"], 8, 12);
        Assert.InRange(run.BaselineMetrics!["rmse"], 39, 42);
        Assert.InRange(run.RandomSplitMetrics!["rmse"], 0, 3);
        double[][] rows = [.. File.ReadLines(output).Skip(1).Select(static line => Array.ConvertAll(line.Split(','), Parse))];
        Assert.InRange(rows.Count(static row => row[2] <= row[0] && row[0] <= row[3]), 0.9 * rows.Length, rows.Length);

        static double Parse(string cell) => double.Parse(cell, CultureInfo.InvariantCulture);
    }

    [Fact]
    public async Task A_drift_that_a_job_cannot_split_by_gives_no_intervals()
    {
        await NewTaskTests.TrainAsync(OfPrices with { Trees = 5, Resolved = "extended-refit=False" });

        Assert.Null(JsonNode.Parse(File.ReadAllText(Path.Combine(Run, "model", "model.json")))!["interval_calibration"]);
    }

    [Theory]
    [InlineData("--time-column day", 330)]
    [InlineData("--time-column day --validation-split 0.1", 330)]
    [InlineData("--time-column day --test-data NEW", 365)]
    public async Task A_class_that_only_the_latest_rows_have_is_learned(string options, int firstDay)
    {
        string data = Write("tickets.csv", 0, 400), next = Write("new.csv", 400, 30);
        string[] words = [.. options.Split(' ').Select(word => word == "NEW" ? next : word)];

        await NewTaskTests.JsonAsync(["train", data, "--target", "kind", "--model", "trees", "--run-dir", Run, .. words]);

        JsonElement scored = await NewTaskTests.JsonAsync("evaluate", Run, next);
        Assert.InRange(scored.GetProperty("metrics").GetProperty("accuracy").GetDouble(), 0.95, 1);

        string Write(string name, int first, int days) => TaskSamples.Lines(folder, name, [
            "day,x,kind",
            .. from day in Enumerable.Range(first, days)
               from row in Enumerable.Range(0, 3)
               let kind = (day + row) % (day < firstDay ? 2 : 3)
               select $"{day},{(4 * kind) + (((3 * day) + row) * 37 % 101 / 100.0)},{"ABC"[kind]}",
        ]);
    }

    private string WriteVisits()
    {
        var random = new Random(0);
        List<string> lines = ["patient,height,pulse,ill"];
        for (int patient = 0; patient < Patients; patient++)
        {
            string fixedCells = $"P{patient},{150 + (40 * random.NextDouble()):0.00}";
            int ill = random.Next(2);
            lines.AddRange(Enumerable.Range(0, Visits).Select(_ => $"{fixedCells},{55 + (40 * random.NextDouble()):0.00},{ill}"));
        }

        return TaskSamples.Lines(folder, "visits.csv", lines);
    }

    private string WritePrices(string name, int first, int days)
    {
        var random = new Random(first);
        IEnumerable<string> rows =
            from day in Enumerable.Range(first, days)
            from row in Enumerable.Range(0, 2)
            let size = random.NextDouble()
            select $"{new DateOnly(2023, 1, 1).AddDays(day):yyyy-MM-dd},{size:0.000},{100 + (0.2 * day) + size:0.00}";
        return TaskSamples.Lines(folder, name, rows.Prepend("day,size,price"));
    }
}
