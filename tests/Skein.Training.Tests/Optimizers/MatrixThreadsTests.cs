using Skein.Training.Kernels;
using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Muon on a CPU's threads.</summary>
public sealed class MatrixThreadsTests
{
    private static readonly MuonOptions Threaded = new() { WeightDecay = 0.1, GivesThreadsMatrices = true };

    [Theory]
    [InlineData(2, 1, true)]
    [InlineData(64, 1, true)]
    [InlineData(4, 8, true)]
    [InlineData(1, 1, false)]
    [InlineData(16, 32, false)]
    public void Single_threads_take_a_small_llama_unless_each_rank_has_about_one_matrix(int threads, int ranks, bool takesAll)
    {
        var wide = new MatrixShape(224, 1120);
        MatrixShape[] shapes = [.. Enumerable.Repeat(wide, 15), .. Enumerable.Repeat(new MatrixShape(224, 224), 20)];

        Assert.Equal(takesAll, MatrixThreads.Plan(shapes, threads, ranks).LargestCost == wide.Cost);
    }

    [Fact]
    public void The_team_keeps_a_matrix_that_outlasts_the_others_or_takes_much_memory()
    {
        var filters = new MatrixShape(32, 144);

        Assert.Equal(filters.Cost, MatrixThreads.Plan([new(16, 9), filters, new(128, 1568)], threads: 16, ranks: 1).LargestCost);
        Assert.Equal(default, MatrixThreads.Plan(Enumerable.Repeat(new MatrixShape(2048, 2048), 100), threads: 2, ranks: 1));
    }

    [Fact]
    public void Each_thread_gets_an_equal_load_and_its_error_reaches_the_caller()
    {
        using IntraOpThreads.Limit limit = IntraOpThreads.Use(2);
        MatrixShape[] shapes = [new(8, 12), new(8, 28), new(8, 12)];
        var threads = new MatrixThreads(long.MaxValue);
        var owners = new int[shapes.Length];

        threads.ForEach(shapes, index => owners[index] = Environment.CurrentManagedThreadId);

        Assert.Equal(owners[0], owners[2]);
        Assert.NotEqual(owners[0], owners[1]);
        Assert.Throws<ArgumentOutOfRangeException>(() => threads.ForEach(shapes, static at => ArgumentOutOfRangeException.ThrowIfZero(at)));
    }

    [Fact]
    public void A_team_has_the_bits_of_one_thread() => Assert.Equal(Train(threads: 1), Train(threads: 2));

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Replicas_with_unequal_teams_have_the_bits_of_one_thread(bool repeats)
    {
        float[] alone = Train(threads: 1);

        float[][] ranks = await RankThreads.Run(
            2, group => Train(threads: 1 + group.Rank, new ReplicaOrthogonalizer(group, static _ => { }) { PrefersRepeating = repeats }));

        Assert.All(ranks, weights => Assert.Equal(alone, weights));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void One_pass_has_the_bits_of_the_operators_that_a_transposed_weight_gets(bool nesterov)
    {
        using DisposeScope scope = NewDisposeScope();
        long[] shape = [37, 131];
        var plain = new Parameter(MuonTests.CreateValues(shape, 0));
        var strided = new Parameter(MuonTests.CreateValues(shape, 0).t().contiguous().t());
        using var optimizer = new Muon([plain, strided], [], 0.01, Threaded with { Nesterov = nesterov });

        for (int step = 1; step <= 3; step++)
        {
            Tensor gradient = MuonTests.CreateValues(shape, step);
            // The momentum of the last row is flushed.
            gradient[-1].mul_(1e-29);
            plain.grad = gradient;
            strided.grad = gradient.clone();
            optimizer.step();
        }

        Tensor[] momenta = [.. optimizer.state_dict().State.Cast<MomentumState>().Select(static state => state.momentum_buffer!)];
        Assert.True(plain.Equals(strided));
        Assert.True(momenta[0].Equals(momenta[1]));
        Assert.Equal(0, momenta[0][-1].count_nonzero().ToInt64());
    }

    // The matrices are large enough for symmetric products, which a thread must not forget.
    private static float[] Train(int threads, ReplicaOrthogonalizer? replicas = null)
    {
        using IntraOpThreads.Limit limit = IntraOpThreads.Use(threads);
        using FusedOperator.Scope fused = FusedOperator.Enable();
        using DisposeScope scope = NewDisposeScope();
        Parameter[] weights = [.. Enumerable.Range(0, 4).Select(static _ => new Parameter(zeros(192, 200)))];
        using var optimizer = new Muon(weights, [], 0.01, Threaded);
        // The replicas decide in the fourth step whether to repeat the work.
        for (int step = 0; step < 5; step++)
        {
            using (IntraOpThreads.Use(1))
            {
                foreach ((int index, Parameter weight) in weights.Index()) weight.grad = MuonTests.CreateValues(weight.shape, step + index);
            }

            optimizer.StepWith(replicas, beforeUpdate: null);
        }

        return [.. weights.SelectMany(static weight => weight.data<float>().ToArray())];
    }
}
