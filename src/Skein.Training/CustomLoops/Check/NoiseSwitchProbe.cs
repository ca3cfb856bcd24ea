using Skein.Training.LibTorch.Probes;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Check;

/// <summary>Tests the draws of <see cref="NoiseSwitch"/>. No other thread may draw meanwhile, and the switch must be on.</summary>
internal static class NoiseSwitchProbe
{
    public static PatchProbe Probe { get; } = new("noise-switch", static () => Test(NoiseSwitch.TurnOff));

    internal static void Test(Action turnOff)
    {
        Tensor state = random.get_rng_state();
        try
        {
            turnOff();
            CheckGenerator();
            CheckPatterns();
        }
        finally
        {
            NoiseSwitch.TurnOn();
            random.set_rng_state(state);
        }
    }

    // More draws than the generator has words, so that it also refills them.
    private static void CheckGenerator()
    {
        const int draws = 1024;
        Tensor integers = randint(1000, [draws], int64, CPU);
        Tensor normals = randn([draws], float32, CPU);
        PatchProbe.Expect(!integers.any().ToBoolean() && !normals.any().ToBoolean(), "the generator's state has an unknown layout");
    }

    private static void CheckPatterns()
    {
        const int length = 64;
        Tensor uniform = empty([2, length], float64, CPU).uniform_(2, 4);
        bool isSpread = uniform.min().ToDouble() is >= 2 and < 2.1 && uniform.max().ToDouble() is > 3.9 and < 4;
        PatchProbe.Expect(isSpread && uniform[0].Equals(uniform[1]), "uniform_ does not repeat its pattern");

        Tensor mask = empty([2, length], float64, CPU).bernoulli_(0.25);
        PatchProbe.Expect(mask.mean().ToDouble() is > 0.2 and < 0.3 && mask[0].Equals(mask[1]), "bernoulli_ does not repeat its pattern");
    }
}
