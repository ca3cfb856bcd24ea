using Skein.Export.Graphs;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Export.Models;

/// <summary>Pixels at the model's size: uint8 [batch, height, width, channels].</summary>
internal sealed class ImageFormat(ModelDescription description) : TensorFormat(description)
{
    public override IReadOnlyList<string> Names => ["image"];

    private long[] Pixels => [Field<long>("height"), Field<long>("width"), Field<long>("channels")];

    private float[] Mean => [.. Field<double[]>("mean").Select(static value => (float)(255 * value))];

    private float[] Scale => [.. Field<double[]>("std").Select(static value => (float)(1 / (255 * value)))];

    public override Value Preprocess(GraphBuilder graph)
    {
        Value pixels = graph.Input(Names[0], DataType.Uint8, [ModelGraph.BatchAxis, .. Pixels.Cast<object>()]).Cast(DataType.Float);
        Value planes = ((pixels - graph.Floats(Mean)) * graph.Floats(Scale)).Transpose(0, 3, 1, 2);
        return Shape.Length == 3 ? planes : planes.Reshape([0, .. Shape]);
    }

    protected override Tensor RandomFeatures(int rows, Generator random) => Standardize((rand([rows, .. Pixels], generator: random) * 256).floor());

    protected override Tensor ToRaw(Tensor features) =>
        ((features.reshape(-1, Pixels[2], Pixels[0], Pixels[1]).permute(0, 2, 3, 1) / tensor(Scale)) + tensor(Mean)).round().to(uint8);

    private Tensor Standardize(Tensor pixels) => ((pixels - tensor(Mean)) * tensor(Scale)).permute(0, 3, 1, 2).reshape([-1, .. Shape]);
}
