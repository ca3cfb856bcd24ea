namespace Skein.EndToEnd;

/// <summary>Decentralised training over real processes.</summary>
public sealed class GossipTests(TrainingRuns runs)
{
    [Fact]
    [Trait("Tier", "Quick")]
    public async Task A_ring_of_three_trains_and_tells_how_far_its_peers_were_apart()
    {
        var result = await runs.OnceAsync(
            "digits", "--strategy", "gossip", "--topology", "ring", "--workers", "3", "--batch-size", "48", "--epochs", "5");
        Assert.Equal("gossip", result.GetProperty("strategy").GetString());
        Assert.Equal("ring", result.GetProperty("topology").GetString());
        // Of three peers, everyone is everyone's neighbour.
        Assert.Equal(1, result.GetProperty("spectral_gap").GetDouble(), 1e-9);
        double[][] history = result.Numbers<double[]>("consensus_history");
        Assert.Equal(result.GetProperty("steps").GetInt64() / 10, history.Length);
        Assert.Equal(history.Select((_, index) => (index + 1) * 10.0), history.Select(static pair => pair[0]));
        Assert.Equal(history.Select(static pair => pair[1]), result.OfSteps("consensus_distance"));
        Assert.Equal(history[^1][1], result.GetProperty("consensus_distance").GetDouble());
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.85, 1);
    }

    [Fact]
    [Trait("Tier", "Quick")]
    public async Task The_consensus_distance_after_one_step_is_the_spread_of_the_peers_updates()
    {
        // The norms are only recorded with clipping, whose limit they never reach.
        string[] step =
        [
            "digits", "--batch-size", "48", "--max-steps", "1", "--optimizer", "sgd", "--learning-rate", "0.1",
            "--max-gradient-norm", "1000",
        ];
        var single = await runs.OnceAsync(step);
        var ring = await runs.OnceAsync([.. step, "--strategy", "gossip", "--topology", "ring", "--workers", "3"]);

        // Peers start equal, so they differ by their updates. One process has their mean gradient, and E‖g - ḡ‖² = E‖g‖² - ‖ḡ‖².
        double[] norms = [.. Directory.GetFiles(ring.RunDirectory(), "*metrics.jsonl").Select(ReadFirstNorm)];
        double normOfMean = Assert.Single(single.OfSteps("gradient_norm"));
        double variance = norms.Average(static norm => norm * norm) - (normOfMean * normOfMean);
        Assert.Equal(3, norms.Length);
        Assert.Equal(0.1 * Math.Sqrt(variance), ring.GetProperty("consensus_distance").GetDouble(), 1e-6);

        static double ReadFirstNorm(string path) =>
            TrainingResult.Parse(File.ReadLines(path).First()).GetProperty("gradient_norm").GetDouble();
    }

    [Fact]
    public async Task Compression_sends_fewer_bytes_and_skewed_shares_are_learnt_from()
    {
        string[] options =
            ["digits", "--strategy", "gossip", "--topology", "exponential", "--workers", "2", "--batch-size", "48", "--epochs", "5"];
        var plain = await runs.OnceAsync(options);
        var compressed = await runs.OnceAsync([.. options, "--compression", "topk:0.1", "--partition", "dirichlet:0.5"]);
        Assert.True(
            compressed.GetProperty("bytes_sent_per_worker").GetInt64() < 0.6 * plain.GetProperty("bytes_sent_per_worker").GetInt64());
        Assert.Equal("topk:0.1", compressed.GetProperty("compression").GetString());
        Assert.InRange(compressed.GetProperty("test_accuracy").GetDouble(), 0.7, 1);
    }
}
