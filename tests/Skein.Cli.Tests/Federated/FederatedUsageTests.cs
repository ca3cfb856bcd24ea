using System.Text;
using System.Text.Json;
using Skein.Cli.Federated;
using Skein.Cli.Train;

namespace Skein.Cli.Tests;

/// <summary>What federated commands refuse, and what they show without training.</summary>
public sealed class FederatedUsageTests
{
    [Theory]
    [InlineData(
        "unknown federated strategy 'best'; choose one of: fedavg, fedsgd, fedprox, scaffold, …, median", "--strategy", "best")]
    [InlineData("… 'fedavg:2', … fedavg", "--strategy", "fedavg:2")]
    [InlineData(
        "… 'fedprox:x': … fedprox:MU … fedprox:0.01", "--strategy", "fedprox:x")]
    [InlineData("… proximal … -1: … 0", "--strategy", "fedprox:-1")]
    [InlineData("the number of hostile clients is 1.5: … integer", "--strategy", "krum:1.5")]
    [InlineData(
        "--strategy krum:2 needs 7 updates per round, but only 5 of 10 clients are selected: raise --clients or --fraction",
        "--strategy", "krum:2", "--fraction", "0.5")]
    [InlineData("--fraction is 1.5: … 0 … 1", "--fraction", "1.5")]
    [InlineData("--dropout is -0.1: … 0 … 1", "--dropout", "-0.1")]
    [InlineData("--rounds is 0: … 1, … --init-from …", "--rounds", "0")]
    [InlineData("unknown partition 'drawn:0': … iid, …natural…drawn:K…", "--partition", "drawn:0")]
    [InlineData(
        "the data of digits have a single source, so the natural partition is not available; it works for hospitals, lecture-ratings, …",
        "--partition", "natural")]
    [InlineData(
        "--partition natural takes the number of clients from the data: omit --clients",
        "--workload", "hospitals", "--partition", "natural", "--clients", "3")]
    [InlineData("--selection capability needs --speeds: by default all clients have the same speed", "--selection", "capability")]
    [InlineData("unknown method of --model-compression 'topk'; choose one of: …", "--model-compression", "topk:0.1")]
    [InlineData("compression powersgd:2 …fp16…", "--compression", "powersgd:2")]
    [InlineData("--compare trains a model for each client, and there are 101: use at most 100", "--compare", "--clients", "101")]
    [InlineData("--strategy scaffold cannot be used with --optimizer adam, …", "--strategy", "scaffold", "--optimizer", "adam")]
    [InlineData("unknown optimizer 'lion'; …", "--optimizer", "lion")]
    [InlineData("unknown model of digits 'cnn'; choose one of: mlp", "--model", "cnn")]
    public Task What_does_not_fit_is_refused_before_anything_is_loaded(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["federated", "simulate", .. options]);

    [Theory]
    [InlineData(
        "--privacy samples needs a sample count per device: pass --device-samples",
        "--noise-multiplier 1 --privacy samples")]
    [InlineData("--device-samples requires --privacy samples…", "--device-samples 50")]
    [InlineData("--clip adaptive works only in skein federated simulate: …", "--noise-multiplier 1 --clip adaptive")]
    [InlineData("--strategy median cannot be used with --secure-aggregation …", "--strategy median --secure-aggregation")]
    [InlineData("…s3://BUCKET/PREFIX…", "--updates s3://")]
    [InlineData("--strategy krum:1 needs 5 … --min-clients is 2: … 5", "--strategy krum:1")]
    public Task What_a_coordinator_cannot_do_is_refused_before_it_starts(string message, string options) =>
        InProcess.RefusesAsync(message, ["federated", "server", .. options.Split(' ')]);

    [Theory]
    [InlineData("--partition partitions the workload's data and cannot be used with --data", "--data own --partition 0/2")]
    [InlineData("own does not exist: …", "--data own")]
    [InlineData("--partition is '3/2': … I/N…", "--partition 3/2")]
    public Task What_a_device_cannot_do_is_refused(string message, string options) => InProcess.RefusesAsync(
        message, ["federated", "client", "--server", "https://127.0.0.1:1", "--token-file", "none", .. options.Split(' ')]);

    [Fact]
    public async Task A_partition_shows_each_label_of_each_client()
    {
        (int code, string[] output, _) = await InProcess.RunAsync(
            "federated", "partition", "--clients", "5", "--partition", "shards:2", "--json");
        Assert.Equal(0, code);
        using JsonDocument result = JsonDocument.Parse(Assert.Single(output));
        int[][] histograms = result.RootElement.GetProperty("histograms").Deserialize<int[][]>()!;
        Assert.Equal(5, histograms.Length);
        Assert.Equal(1437, histograms.Sum(static client => client.Sum()));
        // Ten classes of about the same size in ten shards: each shard has a class, and perhaps the end of the one before.
        Assert.All(histograms, static client => Assert.InRange(client.Count(static samples => samples > 0), 2, 6));

        (_, string[] table, _) = await InProcess.RunAsync("federated", "partition", "--clients", "5", "--partition", "shards:2");
        Assert.Equal(6, table.Length);
        Assert.StartsWith("client  samples ", table[0], StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("svg")]
    [InlineData("png")]
    [Trait("Tier", "Full")]
    public async Task A_partition_can_be_drawn(string format)
    {
        string file = Path.Combine(Path.GetTempPath(), $"skein-labels-{Guid.NewGuid():n}.{format}");
        try
        {
            (int code, _, _) = await InProcess.RunAsync(
                "federated", "partition", "--workload", "hospitals", "--partition", "natural", "--plot", file);
            Assert.Equal(0, code);
            byte[] picture = await File.ReadAllBytesAsync(file);
            string expected = format == "svg" ? "hospitals, natural" : "PNG";
            Assert.Contains(expected, Encoding.Latin1.GetString(picture), StringComparison.Ordinal);
        }
        finally
        {
            File.Delete(file);
        }
    }

    [Fact]
    public void The_short_form_says_the_same_as_the_long_one()
    {
        string[] typed =
        [
            "train", "hospitals", "--strategy", "federated:fedprox:0.1", "--epochs", "3", "--partition", "natural", "--compare",
            "--seed", "2",
            "--json",
        ];
        JobSpec expected = TrainSyntax.Read(InProcess.Root.Parse(typed)) with { Epochs = null, Rounds = 3 };
        Assert.Equal(expected, SimulateCommand.Read(InProcess.Root.Parse(
            "federated simulate --workload hospitals --strategy fedprox:0.1 --rounds 3 --seed 2 --partition natural --compare")));
    }

    [Theory]
    [InlineData("--max-steps … --strategy federated: …", "--max-steps", "3")]
    public Task What_no_federated_training_has_is_refused(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["train", "--strategy", "federated", .. options]);

    [Fact]
    public Task More_clients_than_samples_are_refused() => InProcess.RefusesAsync(
        "…1437 samples … 2000 …", "federated", "partition", "--clients", "2000");
}
