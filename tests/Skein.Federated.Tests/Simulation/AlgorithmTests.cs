using Skein.Federated.Strategies;
using static Skein.Federated.Tests.Updates;

namespace Skein.Federated.Tests;

/// <summary>What servers make of updates, by hand.</summary>
public sealed class AlgorithmTests
{
    [Fact]
    public void FedAvg_weights_by_samples_and_FedNova_by_samples_of_a_step()
    {
        // (1 · 1 + 3 · 8) / 4
        Assert.Equal(6.25f, MoveTwo(new FedAvg()));
        // Changes a step are 1 and 2, their mean 7/4, and the mean number of steps (1 · 1 + 3 · 4) / 4 = 13/4.
        Assert.Equal(1.75f * 3.25f, MoveTwo(new FedNova()));

        static float MoveTwo(FederatedStrategy strategy)
        {
            strategy.Receive(Of(0, change: 1, samples: 1, steps: 1));
            strategy.Receive(Of(1, change: 8, samples: 3, steps: 4));
            float[] model = [0];
            strategy.Complete(model);
            return model[0];
        }
    }

    [Fact]
    public void FedAvgM_goes_on_as_it_went()
    {
        var strategy = new FedAvgM(0.5);
        Assert.Equal(4, Move(strategy, 4));
        Assert.Equal(3, Move(strategy, 1));
        Assert.Equal(1.5f, Move(strategy, 0));
    }

    [Fact]
    public void Adaptive_servers_follow_the_formulas_of_the_paper()
    {
        // Two rounds with changes of 1 and 0.5; v begins with τ² and τ is 0.001.
        AssertMoves(new FedAdagrad(0.1), 0.1 / (Math.Sqrt(1 + 1e-6) + 1e-3), 0.05 / (Math.Sqrt(1.25 + 1e-6) + 1e-3));
        double first = (0.99 * 1e-6) + 0.01;
        AssertMoves(
            new FedAdam(0.1), 0.01 / (Math.Sqrt(first) + 1e-3), 0.1 * (0.09 + 0.05) / (Math.Sqrt((0.99 * first) + 0.0025) + 1e-3));
        AssertMoves(new FedYogi(0.1), 0.01 / (Math.Sqrt(0.010001) + 1e-3), 0.1 * (0.09 + 0.05) / (Math.Sqrt(0.012501) + 1e-3));

        static void AssertMoves(FederatedStrategy strategy, double first, double second)
        {
            Assert.Equal(first, Move(strategy, 1), 1e-6);
            Assert.Equal(second, Move(strategy, 0.5f), 1e-6);
        }
    }

    [Theory]
    [InlineData(1)]
    [InlineData(50)]
    public void FedNorm_steps_alike_at_any_scale_and_after_a_restart(float scale)
    {
        var strategy = new FedNorm(0.1);
        Assert.Equal(0.1, Move(strategy, scale), 1e-5);
        var restarted = new FedNorm(0.1) { Memory = strategy.Memory };
        Assert.Equal(0.1 * (0.09 + 0.05) / Math.Sqrt(0.0099 + 0.0025), Move(restarted, scale / 2), 1e-5);
    }

    [Fact]
    public void Robust_strategies_choose_as_by_hand()
    {
        // Krum's scores with one hostile client, the sums of the two smallest squared distances: 3.25, 1.25, 1.8125, 4.625, above 100.
        float[] changes = [0, 1, 1.5f, 2.75f, 10];
        Assert.Equal(1, Move(new Krum(1), changes));
        Assert.Equal(1.25f, Move(new MultiKrum(1), changes));
        Assert.Equal(1.75f, Move(new TrimmedMean(0.2), changes));
        Assert.Equal(1.5f, Move(new Median(), changes));
        Assert.Equal(1.25f, Move(new Median(), changes.AsSpan(0, 4)));
        Assert.Equal(3.05f, Move(new TrimmedMean(0), changes));
    }

    [Fact]
    public void A_poisoned_update_moves_the_mean_and_no_robust_strategy()
    {
        float[] changes = [0.9f, 1, 1.1f, 0.95f, 1.05f, 1, -100, 1];
        Assert.InRange(Move(new FedAvg(), changes), -12, -11);
        FederatedStrategy[] robust = [new Krum(1), new MultiKrum(1), new TrimmedMean(0.2), new Median()];
        Assert.All(robust, strategy => Assert.InRange(Move(strategy, changes), 0.9f, 1.1f));
    }

    [Fact]
    public void Scaffolds_common_variate_is_the_mean_of_the_clients()
    {
        const int Clients = 5, Length = 40;
        var strategy = new Scaffold(Clients);
        var random = new Random(3);
        float[] model = new float[Length];
        for (int round = 0; round < 6; round++)
        {
            foreach (int client in Enumerable.Range(0, Clients).Where(client => (client + round) % 3 != 0))
            {
                float[] change = [.. Enumerable.Range(0, Length).Select(_ => random.NextSingle() - 0.5f)];
                strategy.Receive(new ClientUpdate(client, 10, 1 + client, 0.1, change));
            }

            strategy.Complete(model);
            for (int place = 0; place < Length; place++)
            {
                float mean = Enumerable.Range(0, Clients)
                    .Average(client => strategy.VariateOf(client) is { Length: > 0 } own ? own[place] : 0);
                Assert.Equal(mean, strategy.CommonVariate[place], 1e-5f);
            }
        }
    }

    [Fact]
    public void FedBuff_counts_an_update_the_less_the_older_it_is()
    {
        var strategy = new FedBuff(2);
        strategy.Receive(Of(0, change: 1, samples: 9));
        strategy.Receive(Of(1, change: 4) with { Staleness = 3 });
        float[] model = [0];
        strategy.Complete(model);
        // (1 + 4 / √4) / 2
        Assert.Equal(1.5f, model[0]);
    }

    [Fact]
    public void FedDyn_follows_the_formulas_of_the_paper()
    {
        // α = 0.5, four clients, of which two move by 1 and 3: h = -α (1 + 3) / 4, and the model is 2 - h / α.
        var strategy = new FedDyn(0.5, clients: 4);
        Assert.Equal(3, Move(strategy, 1, 3));
        // ∇L - ∇L_k + α (θ - θ_t), where the client's -∇L_k is α times its change.
        float[] gradient = [10];
        strategy.TermOf(1)!.AddTo(gradient, [7], [5]);
        Assert.Equal(10 + (0.5f * 3) + (0.5f * 2), gradient[0]);
        // From 0 again: h grows by the mean of all clients' changes, 2 / 4.
        Assert.Equal(1 + 1.5f, Move(strategy, 2, 0));
    }

    [Fact]
    public void Scaffold_corrects_a_gradient_by_what_the_client_differs_in()
    {
        // Steps of size 1 against gradients of 2 and 6: these are the clients' variates, and their mean is 4.
        var strategy = new Scaffold(2);
        Move(strategy, -2, -6);
        Assert.Equal(4, strategy.CommonVariate[0]);
        Assert.Equal(4 - 2, strategy.TermOf(0)!.Correction.Span[0]);
    }
}
