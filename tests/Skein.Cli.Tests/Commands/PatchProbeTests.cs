using System.Runtime.InteropServices;
using Skein.TestKit;
using Skein.Training.CustomLoops;
using Skein.Training.CustomLoops.Check;
using Skein.Training.Kernels;
using Skein.Training.Kernels.Noise;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Probes;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>Each probe gets a patch that misses its target as it would in another build of LibTorch, and must fail.</summary>
[Collection(nameof(RunsAlone))]
[Trait("Platform", "x64")]
[Trait("Kind", "Native")]
public sealed unsafe class PatchProbeTests
{
    public PatchProbeTests() => NativeLibTorch.Load();

    [Fact]
    public void A_failed_probe_refuses_its_feature_by_name_and_runs_once()
    {
        int runs = 0;
        var probe = new PatchProbe("example", () => PatchProbe.Expect(++runs < 0, "a field has moved"));

        var refusal = Assert.Throws<NotSupportedException>(() => probe.Require("ZeRO stage 3"));

        MessageAssert.Names("ZeRO stage 3…'example'…a field has moved", refusal.Message);
        Assert.Equal((false, 1), (probe.Passes, runs));
    }

    [Fact]
    public void A_storage_whose_flag_has_moved_cannot_be_locked() => AssertFails(static () => LockedTensor.Test(static (storage, message) =>
    {
        LockedTensor.Lock(storage, message);
        ((LockedTensor.Storage*)storage)->RefusesAccess = false;
    }));

    [Fact]
    public void A_storage_whose_message_has_moved_cannot_be_locked() => AssertFails(static () => LockedTensor.Test(static (storage, _) =>
        ((LockedTensor.Storage*)storage)->ChecksWrites = ((LockedTensor.Storage*)storage)->RefusesAccess = true));

    [Theory]
    [InlineData(8)]
    [InlineData(24)]
    [InlineData(32)]
    public void An_allocation_at_another_offset_is_not_exchanged(int offset) => AssertFails(() => TensorStorage.Test(offset));

    [Fact]
    public void An_optimizer_that_keeps_its_own_list_of_parameters_passes_the_gate() =>
        AssertFails(static () => OptimizerGateProbe.Test(static parameter => new ListingOptimizer(parameter)));

    [Fact]
    public void A_generator_that_still_draws_is_noticed() => AssertFails(static () => NoiseSwitchProbe.Test(static () =>
    {
        Tensor state = random.get_rng_state();
        NoiseSwitch.TurnOff();
        random.set_rng_state(state);
    }));

    [Fact]
    public void Uniform_numbers_that_bypass_their_kernel_are_noticed() => AssertFails(static () => NoiseSwitchProbe.Test(static () =>
    {
        NoiseSwitch.TurnOff();
        NoiseSwitch.TurnOn();
    }));

    [Fact]
    public void A_dropout_kernel_that_misreads_its_mode_is_noticed() =>
        AssertFails(static () => CompositeKernelProbes.TestDropout(static kernels => kernels.Add("dropout", &ReturnFirstInput)));

    [Fact]
    public void An_attention_kernel_with_other_values_is_noticed() => AssertFails(static () =>
        CompositeKernelProbes.TestAttention(static kernels => kernels.Add("scaled_dot_product_attention", &ReturnFirstInput)));

    [Fact]
    public void Probes_leave_the_random_generator_as_it_was()
    {
        using Tensor state = random.get_rng_state();

        Assert.Null(Run(static () => NoiseSwitchProbe.Test(NoiseSwitch.TurnOff)));
        Assert.Null(Run(static () => CompositeKernelProbes.TestDropout(DropoutKernel.Register)));

        using Tensor after = random.get_rng_state();
        Assert.True(state.Equals(after));
    }

    private static string? Run(Action test) => new PatchProbe("example", test).Failure;

    private static void AssertFails(Action test) => Assert.NotNull(Run(test));

    [UnmanagedCallersOnly]
    private static void ReturnFirstInput(ulong* stack, ulong inputs, ulong outputs) { }

    private sealed class ListingOptimizer(Parameter parameter) : SGD([parameter], lr: 1)
    {
        public override Tensor step(Func<Tensor>? closure = null)
        {
            using IDisposable noGradient = no_grad();
            return parameter.sub_(parameter.grad!);
        }
    }
}
