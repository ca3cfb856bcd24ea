namespace Skein.Export.Models;

/// <summary>The named inputs of a <see cref="MultiTensorModel"/>, which the file packs as the workload's dataset does.</summary>
internal sealed class PackedFormat(ModelDescription description, MultiTensorModel model)
    : TensorFormat(description with { Input = new($"{model.Inputs.Dtype}", [model.Inputs.Width]) })
{
    public override IReadOnlyList<string> Names => [.. model.Inputs.Parts.Select(static part => part.Name)];

    public override TensorLayout? Outputs => model.Outputs;

    public override Value Preprocess(GraphBuilder graph) => graph.Concat(1, [
        .. model.Inputs.Parts.Select(part => graph
            .Input(part.Name, OnnxFormat.TypeOf(part.Dtype), [ModelGraph.BatchAxis, .. part.Shape.Cast<object>()])
            .Cast(OnnxFormat.TypeOf(Type)).Reshape(-1, part.Width))]);

    public override Dictionary<string, OnnxTensor> ToInputs(Tensor features) =>
        Names.Zip(model.Inputs.Unpack(features).Select(static values => OnnxFormat.ToRuntime(values.contiguous()))).ToDictionary();

    // Zero and one are valid as numbers, masks and ids.
    protected override Tensor RandomFeatures(int rows, Generator random) => rand([rows, Width], Type, generator: random).round();
}
