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
        Assert.InRange(result.GetProperty("consensus_distance").GetDouble(), 1e-9, 10);
        double[][] history = result.Numbers<double[]>("consensus_history");
        Assert.Equal(result.GetProperty("steps").GetInt64() / 10, history.Length);
        Assert.Equal(history.Select((_, index) => (index + 1) * 10.0), history.Select(static pair => pair[0]));
        Assert.Equal(history.Select(static pair => pair[1]), result.OfSteps("consensus_distance"));
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.85, 1);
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
