using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Models;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>The optimizer, the layout, the waits and cuDNN's switches in a custom loop on a simulated GPU.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class GpuCustomLoopTests
{
    private readonly SimulatedGpu gpu = new(0);

    public GpuCustomLoopTests() => SimulatedGpu.SkipUnlessLoaded();

    [Theory]
    [InlineData("sgd", true)]
    [InlineData("adam", true)]
    [InlineData("adamw", true)]
    [InlineData("amsgrad", false)]
    public void The_programs_own_step_is_fused_and_equals_that_of_the_cpu(string name, bool isFused)
    {
        using var scope = NewDisposeScope();
        using Sequential expected = CreateModel(), model = CreateModel().to(gpu.Device);
        using optim.Optimizer plain = Create(expected), optimizer = Create(model);
        for (int step = 0; step < 4; step++) StepAlone(Loss(expected, [Features, Labels]), plain);
        long launches = 0;

        using (var loop = new DistributedLoop(model, optimizer))
        {
            foreach (int _ in loop.Steps(4))
            {
                optimizer.zero_grad();
                Loss(model, [Features.to(gpu.Device), Labels.to(gpu.Device)]).backward();
                // Like the step, these enumerate the groups under no_grad.
                using (no_grad()) Assert.Equal(4, optimizer.parameters().Count());
                long writes = ParameterData.CountWrites([.. model.parameters()]);
                launches = gpu.Launches;
                optimizer.step();
                launches = gpu.Launches - launches;
                Assert.InRange(ParameterData.CountWrites([.. model.parameters()]), writes + 4, long.MaxValue);
            }
        }

        Assert.Equal(isFused, launches == 1);
        AssertClose(ValuesOf(expected), ValuesOf(model.cpu()));

        optim.Optimizer Create(nn.Module trained) => name switch
        {
            "sgd" => optim.SGD(trained.parameters(), 0.05, momentum: 0.9, weight_decay: 0.1),
            "adam" => optim.Adam(trained.parameters(), 0.01, weight_decay: 0.1),
            _ => optim.AdamW(trained.parameters(), 0.01, weight_decay: 0.1, amsgrad: name == "amsgrad"),
        };
    }

    [Theory]
    [InlineData("host")]
    [InlineData("gpu")]
    [InlineData("samples")]
    [InlineData("host", false)]
    public void A_step_over_a_loader_does_not_wait(string source, bool stepsItself = true)
    {
        using var scope = NewDisposeScope();
        Device home = source == "gpu" ? gpu.Device : CPU;
        Tensor classes = arange(Samples).remainder(3);
        TensorDataset rows = utils.data.TensorDataset(Features.to(home), classes.to(home));
        using IterableDataLoader loader = utils.data.DataLoader(source == "samples" ? new Wrapped(rows) : rows, 5, device: gpu.Device);
        using Linear model = nn.Linear(4, 3, device: gpu.Device);
        using var optimizer = optim.AdamW(model.parameters());
        using var loop = new DistributedLoop(model, optimizer);
        List<long> waits = [];
        List<Tensor> seen = [];

        foreach (IList<Tensor> batch in loop.Batches(loader))
        {
            Tensor loss = nn.functional.cross_entropy(model.call(batch[0]), batch[1]);
            if (stepsItself)
            {
                optimizer.zero_grad();
                loss.backward();
                optimizer.step();
            }
            else
            {
                loop.Step(loss);
            }

            waits.Add(gpu.Waits);
            seen.Add(batch[0].clone());
        }

        Assert.Equal(waits[1], waits[4]);
        Assert.True(Features.allclose(cat(seen).cpu()));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Convolutions_get_channels_last_only_for_tensor_cores(bool isMixed)
    {
        using var scope = NewDisposeScope();
        using Sequential model = Initialize(CreateNetwork()).to(gpu.Device), plain = Initialize(CreateNetwork());
        Tensor images = arange(16 * 3 * 16 * 16, float32).sin().reshape(16, 3, 16, 16);
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        var options = new DistributedLoopOptions { MixedPrecision = isMixed ? MixedPrecision.BFloat16 : null };
        using var loop = new DistributedLoop(model, optimizer, options: options);

        foreach (int _ in loop.Steps(1))
        {
            long[]? strides = null;
            ModuleCalls.Hook(model.children().First(), inputs => strides = ((Tensor)inputs[0]!).stride(), static same => same);
            Tensor output = model.call(images.to(gpu.Device));
            loop.Step(output.view(16, -1).mean());

            Assert.Equal(isMixed, strides![1] == 1);
            Assert.InRange((output.cpu() - plain.call(images)).abs().max().ToDouble(), 0, isMixed ? 0.1 : 1e-4);
        }

        static Sequential CreateNetwork() => nn.Sequential(nn.Conv2d(3, 8, 3, padding: 1), nn.BatchNorm2d(8), nn.ReLU(inplace: true));
    }

    [Theory]
    [InlineData("trainer", false, false)]
    [InlineData("trainer", true, true)]
    [InlineData("loop", false, true)]
    [InlineData("loop", true, false)]
    public async Task CuDNN_follows_the_options_while_training_and_is_restored(string api, bool allowsTf32, bool isDeterministic)
    {
        using Linear model = nn.Linear(20, 5, device: gpu.Device);
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        using InMemoryDataset data = Models.Data(40);
        List<(bool Tf32, bool Benchmark)> seen = [];
        model.register_forward_pre_hook((nn.Module _) => seen.Add((backends.cudnn.allow_tf32, Cudnn.IsBenchmarking)));
        using IDisposable? determinism = isDeterministic ? DeterministicKernels.Enable() : null;

        backends.cuda.matmul.allow_tf32 = allowsTf32;
        try
        {
            if (api == "loop") await TrainingThread.Run("loop", RunLoop);
            else await new Trainer(model, optimizer, Models.CrossEntropy) { BatchSize = 8 }.FitAsync(data, 1);
        }
        finally
        {
            backends.cuda.matmul.allow_tf32 = false;
        }

        Assert.Equal(Enumerable.Range(0, 5).Select(step => (allowsTf32, step < 3 && !isDeterministic)), seen);
        Assert.Equal((true, false), (backends.cudnn.allow_tf32, Cudnn.IsBenchmarking));

        int RunLoop()
        {
            using var scope = NewDisposeScope();
            using var loop = new DistributedLoop(model, optimizer);
            foreach (int step in loop.Steps(5)) loop.Step(model.call(ones(step + 1, 20, device: gpu.Device)).mean());
            return 0;
        }
    }

    private sealed class Wrapped(TensorDataset rows) : utils.data.IterableDataset
    {
        public override long Count => rows.Count;

        public override IList<Tensor> GetTensor(long index) => rows.GetTensor(index);
    }
}
