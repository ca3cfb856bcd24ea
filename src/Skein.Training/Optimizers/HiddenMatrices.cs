using Skein.Training.Adapters;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Chooses Muon's matrices: LoRA adapters, and the weights of all layers but embeddings and the head.</summary>
internal static class HiddenMatrices
{
    /// <summary>Returns their names, frozen ones included. The model must be whole.</summary>
    public static IReadOnlySet<string> FindNames(nn.Module model)
    {
        Dictionary<string, nn.Module> modules = new() { [""] = model };
        foreach ((string name, nn.Module module) in ModuleTree.Named(model)) modules[name] = module;
        List<(string Name, Parameter Parameter)> candidates = [];
        HashSet<Tensor> excluded = new(ModelParameters.Identity);
        Parameter? head = null;
        foreach ((string name, Parameter parameter) in model.named_parameters().Where(static entry => entry.parameter.ndim >= 2))
        {
            int dot = name.LastIndexOf('.');
            nn.Module? owner = modules.GetValueOrDefault(name[..Math.Max(dot, 0)]);
            // Other names are those of learned positions, class tokens and the like.
            bool isWeight = name.AsSpan(dot + 1).Contains("weight", StringComparison.OrdinalIgnoreCase);
            bool isLayer = isWeight && owner is not (Embedding or EmbeddingBag or LayerNorm);
            if (isLayer) head = parameter;
            if ((isLayer || owner is LoraAdapter) && MatrixShape.Of(parameter.shape).Shorter > 1) candidates.Add((name, parameter));
            else excluded.Add(parameter);
        }

        if (head is not null) excluded.Add(head);
        return candidates.Where(entry => !excluded.Contains(entry.Parameter)).Select(static entry => entry.Name).ToHashSet();
    }
}
