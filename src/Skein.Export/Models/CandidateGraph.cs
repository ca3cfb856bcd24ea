using Skein.Data.Images;
using Skein.Workloads.Detection;

namespace Skein.Export.Models;

/// <summary>Builds <see cref="Detector.forward"/> for a detector's input, and for that input with swapped sides.</summary>
/// <remarks>
/// Both have as many pixels and cells, so an optional flag chooses between them. Dynamic axes would break the programs that read the
/// image's size from the input's shape.
/// </remarks>
internal static class CandidateGraph
{
    /// <summary>Returns the input, and then any other shape that <see cref="ImageShape.Orient"/> gives.</summary>
    public static ImageShape[] ListShapes(ImageShape input)
    {
        ImageShape swapped = input.Orient((input.Width, input.Height));
        return swapped == input ? [input] : [input, swapped];
    }

    /// <summary>Returns the candidates [batch, cells, 4 + classes].</summary>
    /// <param name="rows">The result of <see cref="ImageFormat.StandardizeRows"/>.</param>
    /// <param name="network">The graph of <see cref="Detector.RunHeads"/>.</param>
    /// <param name="input">The detector's input.</param>
    public static Value Build(Value rows, ModelProto network, ImageShape input)
    {
        GraphBuilder graph = rows.Graph;
        ImageShape[] shapes = ListShapes(input);
        Value? isSwapped = shapes.Length > 1 ? graph.OptionalFlag(OnnxModel.SwapSides) : null;
        Value images = rows.Reshape(Choose(shape => graph.Ints(0, shape.Height, shape.Width, shape.Channels)));
        Value[] heads = graph.Inline(network, images.Transpose(0, 3, 1, 2));

        graph.Scope = "decoding";
        Value middles = Choose(shape => graph.Floats(Detector.ListMiddles(CountCells(shape.Height), CountCells(shape.Width))));
        Value cell = Choose(shape => graph.Floats(1f / CountCells(shape.Width), 1f / CountCells(shape.Height)));
        Value center = heads[0].Slice(2, 0, 2) + middles.Reshape(-1, 2);
        Value half = heads[0].Slice(2, 2, 4).Op("Min", rows.Like(Detector.LargestLogSize)).Op("Exp") * 2;
        return graph.Concat(2, (center - half) * cell, (center + half) * cell, heads[1]);

        Value Choose(Func<ImageShape, Value> create) => isSwapped?.Where(create(shapes[1]), create(input)) ?? create(input);
    }

    private static int CountCells(int pixels) => pixels / Detector.Stride;
}
