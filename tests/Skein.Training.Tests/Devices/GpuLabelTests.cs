using System.Runtime.InteropServices;
using Skein.Training.Data;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Losses;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Labels that are out of range, and other errors of a simulated GPU.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class GpuLabelTests
{
    private readonly SimulatedGpu gpu = new(0);

    public GpuLabelTests() => SimulatedGpu.SkipUnlessLoaded();

    [Theory]
    [InlineData(7, false)]
    [InlineData(-1, true)]
    public async Task A_trainer_names_the_label(long label, bool evaluates)
    {
        using var scope = NewDisposeScope();
        Tensor labels = arange(16).remainder(5);
        labels[11] = label;
        using var data = new InMemoryDataset(zeros(16, 20), labels);
        using var model = Models.Mlp().to(gpu.Device);
        var trainer = new Trainer(model, static all => optim.SGD(all, 0.1), Models.CrossEntropy) { BatchSize = 16 };

        var error = await Assert.ThrowsAsync<InvalidDataException>(
            () => evaluates ? trainer.EvaluateAsync(data) : trainer.FitAsync(data, 1));

        Assert.Matches($"label {label} of sample .* of 16 .* 5 classes", error.Message);
    }

    [Theory]
    [InlineData(new long[] { 4 }, 2)]
    [InlineData(new long[] { 4, 3 }, 0)]
    [InlineData(new long[] { 4, 3, 2 }, 3)]
    public void A_custom_loop_names_a_label_that_only_the_gpu_has(long[] shape, int sample)
    {
        using var scope = NewDisposeScope();
        Tensor labels = ones(shape, int64);
        labels[1].fill_(255);
        labels[sample].fill_(5);
        using Linear model = nn.Linear(1, 1).to(gpu.Device);
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        using var loop = new DistributedLoop(model, optimizer);

        var error = Assert.Throws<InvalidDataException>(() =>
        {
            foreach (int _ in loop.Steps(1))
            {
                Tensor logits = model.call(ones([4, 5, .. shape[1..], 1], device: gpu.Device)).squeeze(-1);
                nn.functional.cross_entropy(logits, labels.to(gpu.Device), ignore_index: 255).backward();
                optimizer.step();
            }
        });

        Assert.Matches($"label 5 of sample {sample} .* of 4 .* 5 classes", error.Message);
    }

    [Theory]
    [InlineData(nn.Reduction.Mean, 0)]
    [InlineData(nn.Reduction.None, 0.1)]
    public void Valid_labels_give_the_loss_of_the_cpu_without_a_wait(nn.Reduction reduction, double smoothing)
    {
        using var scope = NewDisposeScope();
        Tensor[] onHost = [arange(12, float32).sin().reshape(4, 3), tensor([2L, -100, 0, 1]), tensor([1f, 2, 3])];
        Tensor[] onGpu = Array.ConvertAll(onHost, values => values.to(gpu.Device));
        long waits = gpu.Waits;

        Tensor loss = LabelGuard.Run(gpu.Device, () => ComputeLoss(onGpu));

        Assert.Equal(waits, gpu.Waits);
        Assert.True(ComputeLoss(onHost).allclose(loss.cpu()));

        Tensor ComputeLoss(Tensor[] all) =>
            nn.functional.cross_entropy(all[0], all[1], all[2], reduction: reduction, label_smoothing: smoothing);
    }

    [Fact]
    public void Other_mistakes_keep_the_error_of_LibTorch()
    {
        using var scope = NewDisposeScope();
        Tensor logits = zeros(2, 3, device: gpu.Device);

        var error = Assert.Throws<ExternalException>(
            () => LabelGuard.Run(gpu.Device, () => nn.functional.cross_entropy(logits, tensor([0L, 1]))));

        Assert.Contains("same device", error.Message);
    }

    [Theory]
    [InlineData("single process")]
    [InlineData("zero 3")]
    public async Task Cleaning_up_after_a_sticky_error_does_not_hide_it(string strategy)
    {
        using InMemoryDataset data = Models.Data(DeviceTraining.Samples);
        int calls = 0;
        var training = new DeviceTraining(static () => Models.Mlp(), data, static rank => new SimulatedGpu(rank).Device)
        {
            Accumulation = 1,
            Loss = (output, labels) => Interlocked.Increment(ref calls) <= 2 ? Models.CrossEntropy(output, labels) : throw Fail(),
        };

        Exception? error = await Record.ExceptionAsync(() => StrategyCases.All[strategy].RunAsync(training));
        SetAsserted(false);

        Exception?[] errors = error is AggregateException all ? [.. all.InnerExceptions] : [error];
        Assert.Contains(errors, static one => one is ArithmeticException);

        static ArithmeticException Fail()
        {
            SetAsserted(true);
            return new ArithmeticException("a kernel has failed");
        }
    }

    private static unsafe void SetAsserted(bool fails) =>
        ((delegate* unmanaged<int, void>)CudaRuntime.Library["simulatedAssert"])(fails ? 1 : 0);
}
