using System.Text.Json;
using static Skein.Cli.Tests.HospitalFederation;

namespace Skein.Cli.Tests;

/// <summary><c>--refit</c> keeps the held-out score, and saves a model of all rows.</summary>
[Trait("Tier", "Full")]
public sealed class RefitTests : IDisposable
{
    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData("--model trees")]
    [InlineData("--model linear --learning-rate 0.3")]
    [InlineData("--model trees --trees 50 --strategy federated --clients 2")]
    [InlineData("--model linear --learning-rate 0.1 --rounds 4 --strategy federated --clients 2")]
    public async Task The_saved_model_knows_the_latest_rows_and_the_scored_one_does_not(string options)
    {
        // Only the held-out fifth has x = 1, which raises the target by 10.
        IEnumerable<string> rows =
            from day in Enumerable.Range(0, 300)
            select $"{day},{day / 240},{day * 37 % 301}.5,{(day / 240 * 10) + (day % 2)}.5";
        string data = TaskSamples.Lines(federation.PathOf(""), "days.csv", rows.Prepend("day,x,noise,y"));
        string run = federation.PathOf("run");
        string[] job = ["train", data, "--target", "y", "--task", "regression", "--time-column", "day", "--refit", "--run-dir", run];

        JsonElement result = await NewTaskTests.JsonAsync([.. job, .. options.Split(' ')]);
        // Within its run, the model would not be scored on its training rows.
        Directory.Move(Path.Combine(run, "model"), federation.PathOf("shared"));
        JsonElement saved = await NewTaskTests.JsonAsync("evaluate", federation.PathOf("shared"), data);

        Assert.True(result.GetProperty("refitted").GetBoolean());
        Assert.Equal(60, result.GetProperty("test_rows").GetInt32());
        Assert.InRange(result.GetProperty("test_metrics").GetProperty("rmse").GetDouble(), 9, 11);
        // No constant gets below the target's standard deviation of 4.03.
        Assert.InRange(saved.GetProperty("metrics").GetProperty("rmse").GetDouble(), 0, 4);
    }

    [Theory]
    [InlineData("--refit", true)]
    [InlineData("--validation-split=0.2", false)]
    public async Task An_export_says_if_its_metrics_come_from_fitted_rows(string option, bool isFitted)
    {
        string data = federation.Site("site", ListVisits(0, 20)).Data!;
        string run = federation.PathOf("run");
        await NewTaskTests.JsonAsync("train", data, "--target", "sick", "--model", "trees", "--trees", "2", option, "--run-dir", run);

        JsonElement export = await NewTaskTests.JsonAsync("export", run, "--output", federation.PathOf("model.onnx"));

        Assert.Equal(isFitted, export.GetRawText().Contains("trained on these rows", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("trees", Traits = ["Duration", "Long"])]
    [InlineData("linear")]
    public async Task Sites_keep_their_score_and_fit_all_rows(string model)
    {
        CoordinatorJob job = JobOf(model, 2);
        (TrainSummary plain, DeviceResult[] before) = await federation.RunAsync(job, Site);

        (TrainSummary refitted, DeviceResult[] after) = await federation.RunAsync(job with { NewRun = true, Refit = true }, Site);

        Assert.Equal(plain.TestMetrics, refitted.TestMetrics);
        Assert.Equal(before[0].TestMetrics, after[0].TestMetrics);
        Assert.Equal((false, true, true), (plain.Refitted, refitted.Refitted, after[0].Refitted));
        Assert.All(after, site => Assert.Equal(refitted.ParameterChecksum, JobFederation.ChecksumOf(site.RunDirectory)));
        var last = JsonElement.Parse(File.ReadLines(federation.PathOf("run/metrics.jsonl")).Last());
        Assert.Equal(2 * 30 * Visits * refitted.Epochs, last.GetProperty("samples").GetInt32());
        await NewTaskTests.JsonAsync("federated", "audit", refitted.RunDirectory);

        DeviceJob Site(int number) => federation.Site($"{number}", ListVisits(number, 30));
    }
}
