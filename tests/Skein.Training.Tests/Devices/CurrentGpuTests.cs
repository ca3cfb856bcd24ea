using Skein.Training.Data;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Code that names only <c>CUDA</c>, or no device at all, runs on the model's GPU.</summary>
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
[Trait("Smoke", "Gpu")]
public sealed class CurrentGpuTests
{
    private static readonly Device SecondGpu = new(DeviceType.CUDA, 1);

    public CurrentGpuTests() => Assert.SkipUnless(cuda.is_available() && cuda.device_count() > 1, "./test gpu runs this class");

    [Fact]
    public async Task Trainer_puts_batches_and_new_tensors_on_the_GPU_of_the_model()
    {
        using var model = nn.Linear(4, 2, device: SecondGpu);
        var stream = new IterableDataset<(Tensor, Tensor)>([(ones(3, 4), ones(3))], static _ => 3);
        string[] seen = [];
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), ComputeLoss);

        await trainer.FitAsync(stream);

        Assert.Equal(["cuda:1", "cuda:1", "cuda:1"], seen);

        Tensor ComputeLoss(Tensor output, Tensor labels)
        {
            seen = [$"{output.device}", $"{labels.device}", $"{ones(1).to(CUDA).device}"];
            return output.sum();
        }
    }

    [Fact]
    public async Task Loop_selects_its_GPU_on_a_thread_that_inherits_nothing()
    {
        using var model = nn.Linear(4, 2, device: SecondGpu);
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        using DistributedLoop loop = await RunOnNewThread(() => new DistributedLoop(model, optimizer));

        string[] devices = await RunOnNewThread(() => loop.Steps(2).Select(static _ => $"{ones(1).to(CUDA).device}").ToArray());

        Assert.Equal(["cuda:1", "cuda:1"], devices);

        static Task<T> RunOnNewThread<T>(Func<T> body) =>
            Task.Factory.StartNew(body, CancellationToken.None, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    [Fact]
    public void Autocast_follows_the_device_of_the_model()
    {
        using var scope = NewDisposeScope();
        using var model = nn.Linear(4, 2, device: SecondGpu);
        Tensor input = ones(3, 4, device: SecondGpu);

        using (new Autocast(bfloat16)) Assert.Equal(bfloat16, model.call(input).dtype);
        using (new Autocast(bfloat16, DeviceType.CPU)) Assert.Equal(float32, model.call(input).dtype);
        Assert.Equal(float32, model.call(input).dtype);
    }
}
