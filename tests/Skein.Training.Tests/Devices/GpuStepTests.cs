using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Training.Loop;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>The waits, launches and results of a training step on a simulated GPU.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class GpuStepTests
{
    private readonly SimulatedGpu gpu = new(0);

    public GpuStepTests() => SimulatedGpu.SkipUnlessLoaded();

    [Theory]
    [InlineData("sgd", "fp32")]
    [InlineData("nesterov", "bf16-mixed")]
    [InlineData("adam", "fp16-mixed")]
    [InlineData("adamw", "bf16")]
    public async Task Waits_and_launches_depend_on_neither_parameters_nor_micro_batches(string optimizer, string precision)
    {
        (long waits, long launches) = await CountAsync(layers: 1, microBatches: 1);
        // Loss scaling must know whether the gradients have overflowed.
        Assert.Equal(precision == "fp16-mixed" ? 1 : 0, waits);
        Assert.InRange(launches, 1, 30);
        Assert.Equal((waits, launches), await CountAsync(layers: 20, microBatches: 3));

        async Task<(long Waits, long Launches)> CountAsync(int layers, int microBatches)
        {
            using InMemoryDataset data = Models.Data(48);
            using var model = Models.Seeded(1, () => nn.Sequential(Enumerable.Range(0, layers).Select(static _ => nn.Linear(20, 20))));
            model.to(gpu.Device, precision == "bf16" ? bfloat16 : float32);
            (List<(long Waits, long Launches)> steps, long afterBackward, long uploads) = ([], 0, gpu.PinnedUploads);
            var trainer = new Trainer(model, all => Create(optimizer, all), static (output, labels) => LossSum.CrossEntropy(output, labels))
            {
                BatchSize = 16,
                GradientAccumulation = microBatches,
                MaxGradientNorm = 1e-3,
                MixedPrecision = precision == "bf16-mixed" ? MixedPrecision.BFloat16
                    : precision == "fp16-mixed" ? MixedPrecision.Float16 with { InitialScale = 4 }
                    : null,
                StepCompleted = _ => steps.Add((gpu.Waits, gpu.Launches - afterBackward)),
            };
            trainer.Core.LossRead = _ => afterBackward = gpu.Launches;
            await trainer.FitAsync(data, 1);
            Assert.InRange(gpu.PinnedUploads - uploads, 3 * 2 * microBatches, long.MaxValue);
            return (steps[2].Waits - steps[1].Waits, steps[2].Launches);
        }
    }

    [Theory]
    [InlineData("sgd")]
    [InlineData("nesterov")]
    [InlineData("adam")]
    [InlineData("adamw")]
    [InlineData("amsgrad")]
    public void Clipped_update_matches_torchsharps_own_on_the_cpu(string name)
    {
        using var scope = NewDisposeScope();
        using InMemoryDataset data = Models.Data(16);
        using nn.Module<Tensor, Tensor> expected = Models.Mlp(), actual = Models.Mlp().to(gpu.Device);
        using optim.Optimizer plain = Create(name, expected.parameters()), fused = Create(name, actual.parameters());
        for (int round = 0; round < 6; round++)
        {
            // One parameter falls behind in its step count.
            bool skips = round % 2 == 0;
            plain.zero_grad();
            Models.CrossEntropy(expected.call(data.Features), data.Labels).backward();
            Skip(expected);
            nn.utils.clip_grad_value_(expected.parameters(), 0.02);
            nn.utils.clip_grad_norm_(expected.parameters(), 0.1);
            plain.step();
            new OptimizerStep<Tensor>(actual, fused, batch => Models.CrossEntropy(actual.call(batch), data.Labels.to(gpu.Device)))
            {
                MaxGradientValue = 0.02,
                MaxGradientNorm = 0.1,
                AdjustGradients = () => Skip(actual),
            }.Run(data.Features.to(gpu.Device));

            void Skip(nn.Module model)
            {
                if (skips) model.parameters().Last().grad = null;
            }
        }

        Models.AssertClose(Models.Parameters(expected), Models.Parameters(actual), 1e-4, 1e-5);
    }

    [Fact]
    public void Norm_weighs_gradients_of_several_types_without_waiting()
    {
        using var scope = NewDisposeScope();
        (Tensor, double)[] parts = [(full(4, 3, float32, gpu.Device), 0.5), (full(4, 60_000, float16, gpu.Device), 1e-9)];
        long waits = gpu.Waits;
        Tensor norm = Training.Optimizers.Gradients.SquaredNormOnDevice(parts);
        Assert.Equal(waits, gpu.Waits);
        Assert.Equal(18 + 14.4, norm.cpu().item<double>(), 1e-4);
    }

    [Theory]
    [InlineData("nesterov")]
    [InlineData("adamw")]
    public async Task Checkpoint_moves_from_the_cpu_to_the_gpu_and_back(string optimizer)
    {
        DirectoryInfo directory = Directory.CreateTempSubdirectory("skein-gpu-step-");
        using var cleanup = new Core.OnDispose(() => directory.Delete(recursive: true));
        using InMemoryDataset data = Models.Data(48);
        var checkpoints = new CheckpointOptions(directory.FullName) { EverySteps = 3, Resume = true };
        await TrainAsync(CPU, 1, checkpoints);
        await TrainAsync(gpu.Device, 2, checkpoints);
        Models.AssertClose(await TrainAsync(CPU, 3, null), await TrainAsync(CPU, 3, checkpoints), 1e-4, 1e-5);

        async Task<float[]> TrainAsync(Device device, int epochs, CheckpointOptions? saved)
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp().to(device);
            var trainer = new Trainer(model, all => Create(optimizer, all), Models.CrossEntropy) { BatchSize = 16, Checkpoints = saved };
            await trainer.FitAsync(data, epochs);
            Assert.Equal(saved is null ? 0 : 3 * (epochs - 1), trainer.ResumedFromStep ?? 0);
            return Models.Parameters(model);
        }
    }

    [Fact]
    public void Host_copy_serves_views_until_the_uploaded_tensor_changes()
    {
        using var scope = NewDisposeScope();
        Tensor host = arange(6).view(2, 3), uploaded = PinnedMemory.Upload(host.t(), gpu.Device);
        host.zero_();
        long waits = gpu.Waits;
        Assert.Equal([1, 4], PinnedMemory.PreferHost(uploaded[1]).cpu().contiguous().data<long>());
        Assert.Equal(waits, gpu.Waits);
        uploaded.select(1, 0).fill_(-100);
        Assert.Equal([-100, 4], PinnedMemory.PreferHost(uploaded[1]).cpu().contiguous().data<long>());
    }

    [Fact]
    public async Task Mean_over_ignored_labels_is_refused_before_the_update()
    {
        using var data = new InMemoryDataset(ones(4, 20), full(4, -100, int64));
        using nn.Module<Tensor, Tensor> model = Models.Mlp().to(gpu.Device);
        float[] before = Models.Parameters(model);
        var trainer = new Trainer(model, static all => Create("adamw", all), Models.CrossEntropy) { BatchSize = 4 };
        Assert.Contains(nameof(LossSum), (await Assert.ThrowsAsync<InvalidOperationException>(() => trainer.FitAsync(data, 1))).Message);
        Assert.Equal(before, Models.Parameters(model));
    }

    private static optim.Optimizer Create(string name, IEnumerable<Parameter> parameters) => name switch
    {
        "sgd" => optim.SGD(parameters, 0.1, weight_decay: 0.1),
        "nesterov" => optim.SGD(parameters, 0.1, momentum: 0.9, nesterov: true),
        "adam" => optim.Adam(parameters, 0.01, eps: 1e-4, weight_decay: 0.1),
        _ => optim.AdamW(parameters, 0.01, beta1: 0.8, eps: 1e-4, weight_decay: 0.1, amsgrad: name == "amsgrad"),
    };
}
