using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A <see cref="DistributedLoop"/> in mixed precision equals a plain loop with its own autocast scope.</summary>
[Trait("Kind", "Native")]
public sealed class LoopPrecisionTests : IDisposable
{
    private const int Steps = 4;

    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(1, 0, "call")]
    [InlineData(1, 0, "forward")]
    [InlineData(2, 0, "call")]
    [InlineData(2, 2, "forward")]
    [InlineData(2, 3, "call")]
    [InlineData(1, 0, "own scope")]
    public async Task Training_equals_a_plain_autocast_scope_and_the_outputs_are_float32(int ranks, int zero, string style)
    {
        using Sequential plain = CreateModel();
        float[] expected = TrainAlone(plain, ranks);

        kit.Zero = zero;
        float[][] results = await kit.RunAsync(ranks, options =>
        {
            using Sequential model = CreateModel();
            using DistributedLoop loop = CreateLoop(model, options);
            List<float> losses = [];
            foreach (int step in loop.Steps(Steps))
            {
                using var scope = NewDisposeScope();
                (Tensor x, Tensor y) = loop.Batch(() => ReadBatch(step));
                using Autocast? own = style == "own scope" ? new Autocast(bfloat16) : null;
                Tensor output = style == "forward" ? model.forward(x) : model.call(x);
                Assert.Equal(own is null ? float32 : bfloat16, output.dtype);
                Assert.Equal(own is not null, CastsProducts());
                losses.Add(loop.Step(nn.functional.mse_loss(output, y)));
            }

            return (float[])[.. losses, .. kit.SaveValues(loop, CreateModel())];
        });

        AssertClose([.. expected, .. ValuesOf(plain)], results[0]);
        Assert.Empty(kit.Lines);
    }

    [Fact]
    public async Task A_model_that_runs_no_hooks_has_autocast_in_the_body_on_whichever_thread_runs_it()
    {
        using var plain = new ForwardOnly();
        float[] expected = TrainAlone(plain, ranks: 1);
        using var model = new ForwardOnly();
        using DistributedLoop loop = CreateLoop(model, new());
        List<float> losses = [];

        foreach (int step in loop.Steps(Steps + 1))
        {
            if (step == Steps) break;
            Assert.False(await LeaveThreadAsync());
            (Tensor x, Tensor y) = loop.Batch(() => ReadBatch(step));
            model.eval();
            foreach (Tensor rows in loop.Batches([x])) Assert.Equal(float32, model.forward(rows).dtype);
            model.train();
            losses.Add(loop.Step(nn.functional.mse_loss(model.forward(x), y)));
        }

        Assert.False(CastsProducts());
        AssertClose([.. expected, .. ValuesOf(plain)], [.. losses, .. ValuesOf(model)]);
    }

    [Fact]
    public void Evaluation_and_the_code_after_an_exception_or_the_loop_run_in_float32()
    {
        using Sequential model = CreateModel();
        float[] exact = Predict();
        using (DistributedLoop loop = CreateLoop(model, new()))
        {
            foreach (int step in loop.Steps(2))
            {
                Assert.NotEqual(exact, Predict());
                using (no_grad()) Assert.Equal(exact, Predict());
                Assert.ThrowsAny<Exception>(() => model.call(ones(2, 3)));
            }

            Assert.False(CastsProducts());
        }

        Assert.Equal(exact, Predict());

        float[] Predict() => [.. model.call(Features).data<float>()];
    }

    [Fact]
    public async Task A_forward_pass_that_autocast_misses_is_named()
    {
        await kit.RunAsync(1, options =>
        {
            using Linear model = Initialize(nn.Linear(4, 1));
            using DistributedLoop loop = CreateLoop(model, options);
            return loop.Steps(1).Sum(_ => loop.Step(nn.functional.mse_loss(model.forward(Features), Labels)));
        });

        Assert.Contains("has no effect: invoke the model with call", Assert.Single(kit.Warnings));
    }

    [Fact]
    public void An_LSTM_that_would_abort_the_process_is_refused()
    {
        using LSTM model = nn.LSTM(2, 2);
        var options = new DistributedLoopOptions { MixedPrecision = MixedPrecision.Float16 };
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);

        Assert.StartsWith("the model has an LSTM", Assert.Throws<NotSupportedException>(() => loop.Steps(1).Count()).Message);
    }

    [Fact]
    public async Task Ranks_with_different_precisions_are_refused()
    {
        string[] errors = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            options = options with { MixedPrecision = options.Group!.Rank == 1 ? MixedPrecision.Float16 : null };
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.1), null, options);
            return Assert.Throws<InvalidOperationException>(() => loop.Steps(1).Count()).Message;
        });

        Assert.All(errors, static error => Assert.StartsWith("rank 0 trains in float32, but rank 1 in Float16", error));
    }

    private static DistributedLoop CreateLoop(nn.Module model, DistributedLoopOptions options) =>
        new(model, optim.SGD(model.parameters(), 0.05), null, options with { MixedPrecision = MixedPrecision.BFloat16 });

    private static (Tensor X, Tensor Y) ReadBatch(int step) => (Features[step..(step + 8)], Labels[step..(step + 8)]);

    private static bool CastsProducts() => ones(1, 1).mm(ones(1, 1)).dtype != float32;

    // Each rank rounds its own gradient to bfloat16, so the plain loop also runs one pass for each rank's samples.
    private static float[] TrainAlone(nn.Module<Tensor, Tensor> model, int ranks)
    {
        using var optimizer = optim.SGD(model.parameters(), 0.05);
        var losses = new float[Steps];
        for (int step = 0; step < Steps; step++)
        {
            optimizer.zero_grad();
            (Tensor x, Tensor y) = ReadBatch(step);
            foreach ((Tensor rows, Tensor labels) in x.chunk(ranks).Zip(y.chunk(ranks)))
            {
                Tensor loss;
                using (new Autocast(bfloat16)) loss = nn.functional.mse_loss(model.call(rows), labels) / ranks;
                loss.backward();
                losses[step] += loss.item<float>();
            }

            optimizer.step();
        }

        return losses;
    }

    // Continues on a new thread, and returns whether that thread had autocast before.
    private static Task<bool> LeaveThreadAsync()
    {
        var moved = new TaskCompletionSource<bool>();
        new Thread(() => moved.SetResult(CastsProducts())).UnsafeStart();
        return moved.Task;
    }

    private sealed class ForwardOnly : nn.Module<Tensor, Tensor>
    {
        private readonly Linear hidden = nn.Linear(4, 6), last = nn.Linear(6, 1);

        public ForwardOnly() : base(nameof(ForwardOnly))
        {
            RegisterComponents();
            Initialize(this);
        }

        public override Tensor forward(Tensor input) => last.forward(hidden.forward(input).tanh());
    }
}
