using Skein.Training.Data;
using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Which device tensors end up on. LibTorch's meta device, which has shapes but no values, stands in for an accelerator.</summary>
public sealed class DevicePlacementTests
{
    [Fact]
    public async Task Staged_buffer_has_two_copies_only_with_staging() =>
        Assert.Equal((7f, 0f), (await SeenByHostAsync(forced: false), await SeenByHostAsync(forced: true)));

    [Fact]
    public async Task Forced_staging_does_not_reach_other_code()
    {
        var forced = new TaskCompletionSource();
        Task<bool> other = forced.Task.ContinueWith(static _ => HostStaging.IsAddressable(CPU), TaskScheduler.Default);
        using (new ForcedStaging())
        {
            forced.SetResult();
            Assert.True(await other);
            Assert.False(await Task.Run(static () => HostStaging.IsAddressable(CPU)));
        }

        Assert.Equal((true, false), (HostStaging.IsAddressable(CPU), HostStaging.IsAddressable(META)));
    }

    [Fact]
    public void Address_of_a_tensor_on_another_device_is_refused()
    {
        using Tensor elsewhere = empty(4, device: META);
        Assert.Contains("meta", Assert.Throws<InvalidOperationException>(() => TensorMemory.Range<byte>(elsewhere)).Message);
    }

    [Theory]
    [InlineData("pipeline", nameof(PipelineParallel))]
    [InlineData("local", nameof(LocalSgd))]
    public async Task Model_on_two_devices_is_refused(string kind, string name) => await RankThreads.Run(1, group =>
    {
        using var model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4, device: META));
        using Strategy strategy = Strategies.Create(kind, group);
        string message = Assert.Throws<NotSupportedException>(() => strategy.Attach(model)).Message;
        Assert.All([name, "'0.weight' is on cpu", "'1.weight' is on meta"], part => Assert.Contains(part, message));
        return 0;
    });

    [Fact]
    public void Lora_adapter_that_was_not_moved_with_its_layer_is_refused()
    {
        using var model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4));
        Lora.Apply(model, new LoraOptions { Rank = 2, Targets = ["0"] });
        model.to(META);
        using var strategy = new SingleProcess();
        string message = Assert.Throws<NotSupportedException>(() => strategy.Attach(model)).Message;
        Assert.All(["'0'", "cpu", "meta"], part => Assert.Contains(part, message));
    }

    [Fact]
    public async Task Default_device_other_than_the_cpu_is_refused() => await RankThreads.Run(1, static group =>
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var strategy = new DataParallel(group);
        // The default device belongs to the process, but the tests of this assembly run one at a time.
        set_default_device(META);
        try
        {
            Assert.Contains("set_default_device", Assert.Throws<NotSupportedException>(() => strategy.Attach(model)).Message);
            return 0;
        }
        finally
        {
            set_default_device(CPU);
        }
    });

    [Fact]
    public async Task Model_on_an_unsupported_device_is_refused_by_name()
    {
        using var model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 2, device: META));
        using var optimizer = optim.SGD(model.parameters(), 0.1);
        using var strategy = new SingleProcess();
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), static (output, _) => output.sum());
        var stream = new IterableDataset<(Tensor, Tensor)>([(ones(3, 4), ones(3))], static _ => 3);

        NotSupportedException[] errors =
        [
            Assert.Throws<NotSupportedException>(() => strategy.Attach(model)),
            Assert.Throws<NotSupportedException>(() => new DistributedLoop(model, optimizer)),
            await Assert.ThrowsAsync<NotSupportedException>(() => trainer.FitAsync(stream)),
        ];

        Assert.All(errors, static error => Assert.Contains("'1.weight' is on the device meta", error.Message));
        Assert.Contains("MPS", Assert.Throws<NotSupportedException>(static () => new Autocast(bfloat16, DeviceType.MPS)).Message);
    }

    private static async Task<float> SeenByHostAsync(bool forced)
    {
        using ForcedStaging? staging = forced ? new ForcedStaging() : null;
        return (await RankThreads.Run(1, static group =>
        {
            using var buffer = new StagedBuffer<float>(group, 1, 0, ScalarType.Float32, CPU);
            buffer.Tensor.fill_(7);
            return buffer.Span[0];
        }))[0];
    }
}
