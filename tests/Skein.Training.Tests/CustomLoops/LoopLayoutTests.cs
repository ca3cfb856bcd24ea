using Skein.Training.CustomLoops;
using Skein.Training.Kernels.Convolutions;
using Skein.Training.Models;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The channels-last layout inside a program's <see cref="Sequential"/>, which the program must never see.</summary>
public sealed class LoopLayoutTests : IDisposable
{
    private const int Rows = 16;

    private readonly LoopKit kit = new();

    public void Dispose() => kit.Dispose();

    [Theory]
    [InlineData(1, 0, true)]
    [InlineData(2, 0, true)]
    [InlineData(2, 0, false)]
    [InlineData(2, 3, false)]
    public async Task A_CNN_with_a_view_trains_like_the_plain_program(int ranks, int zero, bool stepsItself)
    {
        using var scope = NewDisposeScope();
        var plain = Initialize(new Network());
        SGD plainOptimizer = optim.SGD(plain.parameters(), 1e-3);
        for (int step = 0; step < 2; step++) StepAlone(plain.call(CreateImages(2 * Rows)).square().mean(), plainOptimizer);
        kit.Zero = zero;

        float[][] values = await kit.RunAsync(ranks, options =>
        {
            using var rankScope = NewDisposeScope();
            var model = Initialize(new Network());
            SGD optimizer = optim.SGD(model.parameters(), 1e-3);
            using var loop = new DistributedLoop(model, optimizer, options: options);
            foreach (int _ in loop.Steps(2))
            {
                Tensor loss = model.call(CreateImages(2 * Rows).chunk(ranks)[loop.Rank]).square().mean();
                if (stepsItself) StepAlone(loss, optimizer);
                else loop.Step(loss);
            }

            return kit.SaveValues(loop, new Network());
        });

        AssertClose(ValuesOf(plain), values[0]);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task The_layers_get_channels_last_unless_the_program_differentiates_by_hand(bool callsGrad)
    {
        bool[] isConverted = await kit.RunAsync<bool>(1, callsGrad ? TrainWithGrad : Train);

        Assert.Equal(!callsGrad, isConverted[0]);

        static bool Train(DistributedLoopOptions options)
        {
            using var scope = NewDisposeScope();
            Sequential model = CreateFeatures();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 1e-3), options: options);
            foreach (int _ in loop.Steps(1)) loop.Step(model.call(CreateImages(Rows)).mean());
            long[]? strides = null;
            ModuleCalls.Hook(model.children().Last(), inputs => strides = ((Tensor)inputs[0]!).stride(), static same => same);
            model.call(CreateImages(Rows));
            return strides![1] == 1;
        }

        static bool TrainWithGrad(DistributedLoopOptions options)
        {
            using var scope = NewDisposeScope();
            Sequential model = CreateFeatures();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 1e-3), options: options);
            foreach (int _ in loop.Steps(1)) loop.Step(model.call(CreateImages(Rows)).mean());
            return !autograd.grad([model.call(CreateImages(Rows)).mean()], [model.parameters().First()])[0].is_contiguous();
        }
    }

    [Fact]
    public void Outputs_and_the_gradient_of_the_input_keep_the_ordinary_layout()
    {
        using var scope = NewDisposeScope();
        Sequential model = CreateFeatures();
        ChannelsLastRun run = Hook(model);
        Tensor images = CreateImages(Rows).requires_grad_();

        Tensor output = model.call(images);

        Assert.True(run.HasConverted);
        Assert.True(output.is_contiguous());
        Assert.True(autograd.grad([output.sum()], [images])[0].is_contiguous());
    }

    [Fact]
    public void Layers_that_the_program_calls_or_hooks_itself_are_not_converted()
    {
        using var scope = NewDisposeScope();
        Sequential model = CreateFeatures();
        ChannelsLastRun run = Hook(model);
        var layers = model.children().Cast<nn.Module<Tensor, Tensor>>().ToArray();

        layers[0].call(CreateImages(Rows));
        nn.Sequential(layers[..2]).call(CreateImages(Rows));
        layers[1].register_forward_hook(static (_, _, output) => output.view(-1).view(output.shape));
        model.call(CreateImages(Rows));

        Assert.False(run.HasConverted);
    }

    [Fact]
    public void Small_batches_and_evaluations_are_not_converted()
    {
        using var scope = NewDisposeScope();
        Sequential model = CreateFeatures();
        ChannelsLastRun run = Hook(model);

        model.call(CreateImages(Rows / 2));
        model.eval();
        model.call(CreateImages(Rows));

        Assert.False(run.HasConverted);
    }

    [Fact]
    public void Layers_without_pooling_or_with_few_channels_are_no_run()
    {
        using var scope = NewDisposeScope();

        Assert.Empty(ChannelsLastRun.Find(nn.Sequential(nn.Conv2d(3, 16, 3), nn.ReLU()), isOnGpu: false));
        Assert.Empty(ChannelsLastRun.Find(nn.Sequential(nn.Conv2d(3, 10, 3), nn.BatchNorm2d(10), nn.MaxPool2d(2)), isOnGpu: false));
        Assert.Empty(ChannelsLastRun.Find(nn.Sequential(nn.Conv2d(3, 16, 3), nn.Dropout(), nn.MaxPool2d(2)), isOnGpu: false));
    }

    private static Tensor CreateImages(int rows) => (arange(rows * 3 * 16 * 16, dtype: float32) * 0.37).sin().view(rows, 3, 16, 16);

    private static Sequential CreateFeatures() =>
        nn.Sequential(nn.Conv2d(3, 8, 3, padding: 1, bias: false), nn.BatchNorm2d(8), nn.Tanh(), nn.AvgPool2d(2));

    private static ChannelsLastRun Hook(Sequential model)
    {
        ChannelsLastRun run = Assert.Single(ChannelsLastRun.Find(model, isOnGpu: false));
        run.Hook();
        return run;
    }

    private sealed class Network : nn.Module<Tensor, Tensor>
    {
        private readonly Sequential features = CreateFeatures();
        private readonly Linear head = nn.Linear(8 * 8 * 8, 2);

        public Network() : base(nameof(Network)) => RegisterComponents();

        public override Tensor forward(Tensor input) => head.call(features.call(input).view(input.size(0), -1));
    }
}
