using System.Runtime.InteropServices;
using Skein.Federated.Devices.Updates;
using Skein.Federated.Strategies;
using static Skein.Federated.Tests.Updates;

namespace Skein.Federated.Tests;

/// <summary>What reaches the server, in which order, and what it does not take.</summary>
public sealed class ArrivalTests
{
    private const int Clients = 12, Length = 200, Rounds = 3;

    public static TheoryData<string> Strategies =>
        [.. Makers.Keys];

    private static readonly Dictionary<string, Func<FederatedStrategy>> Makers = new()
    {
        ["fedavg"] = static () => new FedAvg(),
        ["scaffold"] = static () => new Scaffold(Clients),
        ["fedavgm"] = static () => new FedAvgM(0.9),
        ["fedadagrad"] = static () => new FedAdagrad(0.1),
        ["fedadam"] = static () => new FedAdam(0.1),
        ["fedyogi"] = static () => new FedYogi(0.1),
        ["fednova"] = static () => new FedNova(),
        ["feddyn"] = static () => new FedDyn(0.1, Clients),
        ["fedbuff"] = static () => new FedBuff(Clients),
        ["krum"] = static () => new Krum(2),
        ["multi-krum"] = static () => new MultiKrum(2),
        ["trimmed-mean"] = static () => new TrimmedMean(0.2),
        ["median"] = static () => new Median(),
    };

    [Theory]
    [MemberData(nameof(Strategies))]
    public void Any_order_of_arrival_gives_the_same_bits(string name)
    {
        byte[] expected = Train(Makers[name](), order: null);
        for (int seed = 0; seed < 25; seed++) Assert.Equal(expected, Train(Makers[name](), new Random(seed)));
    }

    [Fact]
    public void An_update_that_comes_twice_counts_once()
    {
        var strategy = new FedAvg();
        Assert.True(strategy.Receive(Of(0, 1)));
        Assert.True(strategy.Receive(Of(1, 2)));
        Assert.False(strategy.Receive(Of(0, 1)));
        float[] model = [0];
        strategy.Complete(model);
        Assert.Equal(1.5f, model[0]);
        Assert.True(strategy.Receive(Of(0, 1)));
    }

    [Theory]
    [InlineData(float.NaN)]
    [InlineData(float.PositiveInfinity)]
    [InlineData(-128f)]
    public void An_absurd_update_is_refused_and_the_round_goes_on(float change)
    {
        foreach (FederatedStrategy strategy in (FederatedStrategy[])[new FedAvg(), new Median()])
        {
            strategy.Receive(Of(0, 1));
            string message = Assert.Throws<ArgumentException>(() => strategy.Receive(Of(1, change))).Message;
            Assert.StartsWith("the update of client 1 changes a parameter by", message, StringComparison.Ordinal);
            float[] model = [0];
            strategy.Complete(model);
            Assert.Equal(1, model[0]);
        }
    }

    [Fact]
    public void An_update_of_another_model_and_a_round_of_too_few_are_refused()
    {
        var strategy = new Krum(1);
        strategy.Receive(Of(0, 1));
        Assert.Throws<ArgumentException>(() => strategy.Receive(new ClientUpdate(1, 1, 1, 1, new float[2])));
        Assert.Equal(
            "1 updates have arrived, but Krum needs 5: wait, or select more clients",
            Assert.Throws<InvalidOperationException>(() => strategy.Complete(new float[1])).Message);
        Assert.Equal(1, Complete());

        // More can come.
        float Complete()
        {
            for (int client = 1; client < 5; client++) strategy.Receive(Of(client, 1));
            float[] model = [0];
            strategy.Complete(model);
            return model[0];
        }
    }

    [Fact]
    public void The_largest_values_with_the_largest_weights_are_summed_exactly()
    {
        var sum = new FixedPointSum();
        float largest = MathF.BitDecrement(FixedPointSum.Limit);
        sum.Add([largest, -largest], (int)FixedPointSum.LargestWeight);
        Assert.Throws<ArgumentException>(() => sum.Add([0, 0], 1));
        float[] mean = new float[2];
        sum.TakeMean(mean);
        Assert.Equal([largest, -largest], mean);
    }

    [Fact]
    public void Values_are_rounded_to_the_nearest_multiple_of_the_unit_with_ties_to_even()
    {
        const double Unit = 1.0 / (1L << 32);
        var random = new Random(3);
        float[] values =
        [
            (float)(Unit / 2), (float)(1.5 * Unit), (float)(-2.5 * Unit), MathF.BitDecrement(FixedPointSum.Limit), -127.999f,
            .. Enumerable.Range(0, 30).Select(_ => (random.NextSingle() - 0.5f) * MathF.Pow(10, random.Next(-10, 2))),
        ];
        var sum = new FixedPointSum();
        sum.Add(values, 3);
        sum.Add(values, 2, factor: 1.0 / 3);
        Assert.Equal(
            [
                .. values.Select(static value =>
                    (3 * (long)Math.Round(value / Unit)) + (2 * (long)Math.Round(value * (1.0 / 3 * (1L << 32))))),
                5,
            ],
            sum.ToArray());
    }

    private static byte[] Train(FederatedStrategy strategy, Random? order)
    {
        var random = new Random(1);
        float[] model = new float[Length];
        for (int round = 0; round < Rounds; round++)
        {
            ClientUpdate[] updates =
            [
                .. Enumerable.Range(0, Clients).Select(client => new ClientUpdate(
                    client, random.Next(1, 500), random.Next(1, 9), 0.1,
                    Enumerable.Range(0, Length).Select(_ => (random.NextSingle() - 0.5f) * MathF.Pow(10, random.Next(-6, 1))).ToArray())),
            ];
            order?.Shuffle(updates);
            // As a server does, from several threads.
            if (order is not null) Parallel.ForEach(updates, update => strategy.Receive(update));
            else foreach (ClientUpdate update in updates) strategy.Receive(update);
            strategy.Complete(model);
        }

        return MemoryMarshal.AsBytes<float>(model).ToArray();
    }
}
