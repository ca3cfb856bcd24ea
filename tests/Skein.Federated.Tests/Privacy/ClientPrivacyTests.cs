using MathNet.Numerics.Distributions;
using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.Noise;

namespace Skein.Federated.Tests.Privacy;

/// <summary>Rounds that protect whole clients: what is drawn is accounted, and the noise is what was promised.</summary>
public sealed class ClientPrivacyTests
{
    [Fact]
    public void Clients_are_drawn_independently_and_every_round_counts()
    {
        const int clients = 20, rounds = 4000;
        const double rate = 0.05;
        var privacy = new ClientPrivacy(1.1, 1e-5, new Random(1).NextBytes);
        int[] sizes = [.. Enumerable.Range(0, rounds).Select(_ => privacy.Draw(clients, rate).Count)];

        // A binomial number each time, of which 0.95^20 = 36 % are 0; six standard deviations.
        AssertShare(Math.Pow(1 - rate, clients), sizes.Count(static size => size == 0));
        AssertShare(clients * rate * Math.Pow(1 - rate, clients - 1), sizes.Count(static size => size == 1));
        var accountant = new RenyiAccountant();
        accountant.Spend(new SampledGaussian(rate, 1.1), rounds);
        Assert.Equal(accountant.CostAt(1e-5).Epsilon, privacy.Epsilon, 1e-9);

        static void AssertShare(double expected, int count) =>
            Assert.Equal(expected, (double)count / rounds, 6 * Math.Sqrt(expected * (1 - expected) / rounds));
    }

    [Fact]
    public void A_budget_ends_the_training_before_it_is_exceeded()
    {
        var privacy = new ClientPrivacy(1, 1e-5) { Budget = 6 };
        int rounds = 0;
        for (; privacy.Allows(0.5); rounds++) privacy.Draw(10, 0.5);

        Assert.InRange(rounds, 1, 100);
        Assert.InRange(privacy.Epsilon, 4, 6);
        double spent = privacy.Epsilon;
        Assert.Contains("and 6 is allowed", Assert.Throws<InvalidOperationException>(() => privacy.Draw(10, 0.5)).Message);
        Assert.Equal(spent, privacy.Epsilon);
    }

    // The server adds as much as promised; clients together half as much again in variance, so that a third of them may drop out.
    [Theory]
    [InlineData(false, 0, 1)]
    [InlineData(true, 0, 1.5)]
    [InlineData(true, 3, 1.05)]
    [Trait("Tier", "Full")]
    public void The_noise_is_that_which_is_accounted(bool isSecure, int dropped, double variance)
    {
        const int clients = 10, length = 20_000;
        const double noise = 0.8, clip = 0.3;
        var privacy = new ClientPrivacy(noise, 1e-5, new Random(2).NextBytes) { Clip = clip };
        IReadOnlyList<int> members = privacy.Draw(clients, 1);
        ProtectedSum sum = isSecure ? new(privacy, members, length) : new(privacy);
        for (int client = dropped; client < clients; client++)
        {
            // Far beyond the norm, along one parameter.
            float[] change = new float[length];
            change[client] = 100;
            sum.Receive(new ClientUpdate(client, 50, 1, 0.1, change));
        }

        float[] model = new float[length];
        sum.Complete(new FedAvg(), model);

        double deviation = noise * clip / clients;
        double squares = model[clients..].Sum(static value => (double)value * value) / (deviation * deviation * variance);
        Assert.InRange(squares, ChiSquared.InvCDF(length - clients, 0.0005), 1.01 * ChiSquared.InvCDF(length - clients, 0.9995));
        for (int client = dropped; client < clients; client++) Assert.Equal(clip / clients, model[client], 6 * deviation);
    }

    [Fact]
    public void A_round_without_clients_is_noise()
    {
        var privacy = new ClientPrivacy(1, 1e-5, new Random(3).NextBytes);
        privacy.Draw(100, 0.5);
        float[] model = new float[100];
        new ProtectedSum(privacy).Complete(new FedAvg(), model);

        Assert.DoesNotContain(0, model);
        Assert.All(model, static value => Assert.InRange(value, -0.12, 0.12));
    }

    [Fact]
    public void The_adaptive_norm_follows_the_updates()
    {
        var privacy = new ClientPrivacy(1, 1e-5, new Random(4).NextBytes)
        {
            AdaptiveClip = new AdaptiveNorm(initial: 0.01, random: new Random(5).NextBytes),
        };
        for (int round = 0; round < 60; round++)
        {
            IReadOnlyList<int> members = privacy.Draw(200, 0.5);
            var sum = new ProtectedSum(privacy);
            foreach (int client in members) sum.Receive(Updates.Of(client, change: 1 + (client / 200f)));
            sum.Complete(new FedAvg(), new float[1]);
        }

        Assert.Equal(1.5, privacy.Round!.Clip, 0.2);
    }
}
