using Skein.Training.CustomLoops;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A dataset's code shows whether it can draw from torch's generator.</summary>
public sealed class LoadingCodeTests
{
    private static readonly IStage[] StaticStages = [new Noise()];

    private interface IStage
    {
        Tensor Apply(Tensor sample);
    }

    [Theory]
    [InlineData("helper", true)]
    [InlineData("field", true)]
    [InlineData("list", true)]
    [InlineData("static field", true)]
    [InlineData("new object", true)]
    [InlineData("lazy", true)]
    [InlineData("module", true)]
    [InlineData("distribution", true)]
    [InlineData("in place", true)]
    [InlineData("unreadable field", true)]
    [InlineData("dynamic", true)]
    [InlineData("reflection", true)]
    [InlineData("fixed stage", false)]
    [InlineData("no stage", false)]
    [InlineData("arithmetic", false)]
    public void A_draw_is_found_wherever_the_code_leads(string place, bool draws)
    {
        using nn.Module<Tensor, Tensor> dropout = nn.Dropout();
        var lazy = new Lazy<IStage>(new Noise());
        object unknown = new Noise();
        Func<Tensor, Tensor> load = place switch
        {
            "helper" => static sample => sample.dim() > 5 ? AddNoise(sample) : sample,
            "field" => Chain(new Noise()),
            "list" => Chain(new Scale(), new Noise()),
            "static field" => static sample => StaticStages[0].Apply(sample),
            "new object" => static sample => Chain(new Noise())(sample),
            "lazy" => sample => lazy.Value.Apply(sample),
            "module" => sample => dropout.call(sample),
            "distribution" => static sample => distributions.Beta(sample, sample).sample(),
            "in place" => static sample => sample.normal_(),
            "unreadable field" => static sample => Uninstalled.Stage.Apply(sample),
            "dynamic" => sample => (Tensor)((dynamic)unknown).Apply(sample),
            "reflection" => sample => (Tensor)unknown.GetType().GetMethod("Apply")!.Invoke(unknown, [sample])!,
            "fixed stage" => Chain(new Scale()),
            "no stage" => ApplyIfGiven(null),
            _ => static sample => nn.functional.normalize(sample).exp(),
        };

        Assert.Equal(draws, LoadingCode.MayDraw(load));
    }

    private static Tensor AddNoise(Tensor sample) => sample + rand(1);

    private static Func<Tensor, Tensor> Chain(params IStage[] stages) =>
        sample => stages.Aggregate(sample, static (current, stage) => stage.Apply(current));

    private static Func<Tensor, Tensor> ApplyIfGiven(IStage? stage) => sample => stage?.Apply(sample) ?? sample;

    private static class Uninstalled
    {
        public static readonly IStage Stage = Load();

        private static IStage Load() => throw new DllNotFoundException();
    }

    private sealed class Noise : IStage
    {
        public Tensor Apply(Tensor sample) => AddNoise(sample);
    }

    private sealed class Scale : IStage
    {
        public Tensor Apply(Tensor sample) => sample * 2;
    }
}
