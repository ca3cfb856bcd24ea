using Skein.Training.LibTorch.Probes;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>Tests that an optimizer enumerates its parameters in the way on which <see cref="OptimizerGate"/> relies.</summary>
internal static class OptimizerGateProbe
{
    // All of TorchSharp's optimizers that have groups of parameters inherit the enumeration.
    public static PatchProbe Probe { get; } = new("optimizer-gate", static () => Test(static parameter => optim.SGD([parameter], 1)));

    internal static void Test(Func<Parameter, OptimizerHelper> create)
    {
        var parameter = new Parameter(ones(1, float32, CPU));
        parameter.grad = ones(1, float32, CPU);
        using OptimizerHelper optimizer = create(parameter);
        ParamGroup group = optimizer.ParamGroups.OfType<ParamGroup>().Single();
        int steps = 0;
        group.Parameters = OptimizerGate.HideFromStep(group.Parameters, () => steps++);

        optimizer.step();
        PatchProbe.Expect(steps > 0 && parameter.item<float>() == 1, "an optimizer's step reaches parameters that are hidden from it");

        steps = 0;
        optimizer.zero_grad();
        bool isCleared = parameter.grad is not { } gradient || gradient.item<float>() == 0;
        PatchProbe.Expect(steps == 0 && isCleared, "zero_grad cannot be told from an optimizer's step");
    }
}
