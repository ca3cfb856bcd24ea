using Skein.Workloads.Blending;
using Skein.Workloads.Trees;

namespace Skein.Export.Models;

/// <summary>Computes the outputs of a <see cref="BlendModel"/> from its members' graphs.</summary>
internal static class BlendGraph
{
    /// <summary>Returns a graph from encoded rows [batch, width] to the blend's outputs [batch, outputs].</summary>
    /// <param name="blend">The model.</param>
    /// <param name="capture">Returns such a graph for a member.</param>
    public static ModelProto Of(BlendModel blend, Func<nn.Module<Tensor, Tensor>, ModelProto> capture)
    {
        long bytes = blend.Members.Sum(static member => CountMinBytes(member.Model));
        OnnxFormat.RequireFits(bytes, "use the model folder, or train one --model instead of the blend");

        var graph = new GraphBuilder("features", "scores") { Scope = "blend" };
        Value rows = graph.Input("features", DataType.Float, ModelGraph.BatchAxis, (long)blend.Preprocessor.Width);
        Value sum = graph.Op("Sum", [.. blend.Members.Select(member => graph.Inline(capture(member.Model), rows)[0] * member.Weight)]);
        if (blend.Preprocessor.Target.IsSkewed) sum = sum.Op("Relu");
        graph.Output("scores", sum, ModelGraph.BatchAxis, (long)blend.Preprocessor.Target.Width);
        return graph.Build();
    }

    private static long CountMinBytes(nn.Module member) => member is TreeModel trees
        ? TreeGraph.CountMinBytes(trees)
        : member.parameters().Sum(static parameter => parameter.numel() * parameter.element_size());
}
