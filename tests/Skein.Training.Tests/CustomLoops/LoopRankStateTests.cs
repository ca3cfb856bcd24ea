using Skein.Collectives;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Registered values that differ between the ranks are restored exactly, or named.</summary>
public sealed class LoopRankStateTests : IDisposable
{
    private const int Rows = 24;

    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(0)]
    [InlineData(3)]
    public async Task Sums_generators_and_carried_rows_resume_on_the_same_ranks(int zero)
    {
        kit.Zero = zero;
        double[][] expected = await kit.RunAsync(2, options => Train(options, batchSize: 5, steps: 9));

        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(2, options => Train(options, batchSize: 5, steps: 4));
        double[][] resumed = await kit.RunAsync(2, options => Train(options, batchSize: 5, steps: 9));

        Assert.Equal(45, resumed[0][0]);
        Assert.Equal(expected, resumed);
        Assert.Empty(kit.Warnings);
    }

    [Theory]
    [InlineData(3)]
    [InlineData(1)]
    public async Task Another_world_size_is_refused_by_the_names_of_the_local_values(int ranks)
    {
        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(2, options => Train(options, batchSize: 5, steps: 4));
        string[] errors = await kit.RunAsync(
            ranks, options => Assert.Throws<NotSupportedException>(() => Train(options, batchSize: 5, steps: 9)).Message);

        Assert.All(errors, static error => Assert.Contains("own value of carried, seen,", error));
    }

    [Theory]
    [InlineData(1, 2, 5)]
    [InlineData(2, 3, 6)]
    public async Task Another_world_size_names_the_sum_but_not_the_counter(int before, int after, int batchSize)
    {
        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(before, options => Train(options, batchSize, steps: 4, carriesRows: false));
        double[][] resumed = await kit.RunAsync(after, options => Train(options, batchSize, steps: 9, carriesRows: false));

        Assert.Contains(kit.Warnings, static line => line.Contains("seen", StringComparison.Ordinal));
        Assert.DoesNotContain(kit.Warnings, static line => line.Contains("taken", StringComparison.Ordinal));
        Assert.All(resumed, static values => Assert.Equal(9, values[1]));
    }

    [Theory]
    [InlineData(0, false)]
    [InlineData(0, true)]
    [InlineData(2, true)]
    [Trait("Tier", "Full")]
    public async Task After_a_lost_rank_the_sum_is_right_or_named(int zero, bool restarts)
    {
        kit.Zero = zero;
        kit.Restarts = restarts;
        kit.Elastic = new ElasticSize(restarts ? 2 : 1, 2);
        double[][] results = await kit.RunAsync(
            2, options => Train(options, batchSize: 5, steps: 130, carriesRows: false, dies: options.Group is { Rank: 1, Restarts: 0 }));

        bool isNamed = Array.Exists(kit.Warnings, static line => line.Contains("seen", StringComparison.Ordinal));
        Assert.True(isNamed || results[0][0] == 5 * 130, $"{results[0][0]} samples were counted");
        Assert.Equal(130, results[0][1]);
    }

    [Fact]
    public async Task An_added_rank_gets_a_trained_copy_of_a_module_that_differs()
    {
        kit.Checkpoints = kit.SaveEvery(2, resumes: true);
        await kit.RunAsync(2, Average);
        float[] biases = await kit.RunAsync(3, Average);

        Assert.Equal([2f, 4f, 2f], biases);

        static float Average(DistributedLoopOptions options)
        {
            using Sequential model = CreateModel();
            using Linear average = nn.Linear(1, 1);
            using Tensor bias = average.bias!.detach().zero_();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.01), null, options);
            loop.ExtraState.Register("average", average);
            foreach (int _ in loop.Steps(2))
            {
                loop.Step(model.call(loop.Batch(static () => Features, dimension: 0)).mean());
                bias.add_(loop.Rank + 1);
            }

            return bias.item<float>();
        }
    }

    /// <summary>Returns the samples of all ranks, the steps, and this rank's carried state.</summary>
    private static double[] Train(DistributedLoopOptions options, int batchSize, int steps, bool carriesRows = true, bool dies = false)
    {
        using Sequential model = CreateModel();
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.01), null, options);
        using var noise = new Generator((ulong)loop.Rank);
        using Tensor carried = zeros((batchSize + loop.WorldSize - 1 - loop.Rank) / loop.WorldSize);
        int seen = 0;
        int taken = 0;
        loop.ExtraState.Register(() => seen, () => taken);
        if (carriesRows) loop.ExtraState.Register("noise", noise);
        if (carriesRows) loop.ExtraState.Register("carried", carried);
        foreach (int step in loop.Steps(steps))
        {
            using var scope = NewDisposeScope();
            Tensor rows = loop.Batch(() => Features.narrow(0, step % (Rows - batchSize), batchSize), dimension: 0);
            if (dies && step == 110) throw new ThreadJob.Death();
            loop.Step(model.call(rows).square().mean());
            carried.add_(rand(carried.shape, generator: noise));
            seen += (int)rows.shape[0];
            taken++;
        }

        return [loop.Sum(seen), taken, .. carried.data<float>().Select(static value => (double)value)];
    }
}
