using static TorchSharp.torch;

namespace Skein.Export.Tests.Modules;

[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
[Trait("Kind", "Native")]
public sealed class OperatorTests : ExportTest
{
    public static TheoryData<string> Cases => [.. OperatorCases.All.Keys];

    [Theory]
    [MemberData(nameof(Cases))]
    public void Export_matches_the_module_at_another_size(string name)
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> module = OperatorCases.Export(name, OnnxPath);

        Tensor input = OperatorCases.Input(name, 13);
        AssertComputes([input], module.call(input));
    }
}
