using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Saves memory by keeping only the inputs of a model's layers and recomputing each layer in the backward pass (Chen et al. 2016, "Training
/// deep nets with sublinear memory cost"). Gradients are bitwise unchanged, including with random operations, except for the order of the
/// sum where several layers read one tensor.
/// </summary>
/// <remarks>
/// The layers must not change their input in place, nor depend on state that changes between forward and backward. They take and return
/// tensors, numbers and tuples of these; other tensors that they create do not outlive the call. Gradients must come from
/// <c>backward</c>, not from <c>autograd.grad</c>. A layer's first calls throw <see cref="NotSupportedException"/> if its recomputed
/// outputs clearly differ, or if one of its fields holds a tensor with a graph.
/// <para>
/// In a model class, the layers are its blocks, or the modules that the predicate of <c>Apply</c> selects. On accelerators, dropout masks
/// differ from those of a run without recomputation. A field that changes only in later steps, or only slightly, gives wrong gradients
/// unnoticed, also in a <c>StrategyCheck</c>. Without recomputation, mixed precision keeps its 16-bit copies of the trained weights until
/// the backward pass.
/// </para>
/// </remarks>
public static class ActivationCheckpointing
{
    /// <summary>
    /// Enables activation checkpointing for every layer of a <see cref="Sequential"/> or <see cref="ILayeredModel"/>, or for the blocks of
    /// any other model: the members of its lists and the other submodules that have several layers. Parameter names are kept. Call it
    /// before attaching a strategy.
    /// </summary>
    /// <exception cref="ArgumentException">The model has no block that it invokes with <c>call</c>.</exception>
    public static void Apply(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (model is not (Sequential or ILayeredModel))
        {
            HookModules(model, [.. FindBlocks(model, "", ModuleCode.OfForward(model))]);
            return;
        }

        var pass = new RecomputingPass();
        IReadOnlyList<(string Name, nn.Module<Tensor, Tensor> Layer)> layers = ModuleTree.LayersOf(model);
        foreach ((string name, nn.Module<Tensor, Tensor> layer) in layers.Where(static entry => entry.Layer is not RecomputedLayer))
        {
            ModuleTree.Replace(model, name, new RecomputedLayer(name, layer, pass) { IsLast = name == layers[^1].Name });
        }
    }

    /// <summary>
    /// Enables activation checkpointing for chosen submodules of any type, like <c>torch.utils.checkpoint</c>. It takes effect where they
    /// are invoked with <c>call</c>. Call it before attaching a strategy.
    /// </summary>
    /// <param name="model">The model.</param>
    /// <param name="modules">
    /// Selects submodules by name and module. One inside another is recomputed with the outer one. A layer whose <c>call</c> runs no hooks,
    /// like <c>TransformerEncoderLayer</c>'s with a mask, stands for the module that calls it, which must not be the model itself.
    /// </param>
    /// <exception cref="ArgumentException">None is selected, or one cannot be called or already has forward hooks.</exception>
    public static void Apply(nn.Module model, Func<string, nn.Module, bool> modules)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(modules);
        (string Name, nn.Module Module)[] chosen =
        [
            .. model.named_modules().Where(entry => modules(entry.name, ModuleTree.Unwrap(entry.module)))
                .Select(entry => FindRecomputed(model, entry)),
        ];
        HashSet<nn.Module> inner = [.. chosen.SelectMany(static entry => entry.Module.modules())];
        HookModules(model, [.. chosen.Where(entry => !inner.Contains(entry.Module))]);
    }

    /// <summary>Returns whether a module's calls are recomputed.</summary>
    internal static bool Recomputes(nn.Module module) => module is RecomputedLayer || RecomputingHooks.Of(module) is not null;

    private static (string Name, nn.Module Module) FindRecomputed(nn.Module model, (string Name, nn.Module Module) selected)
    {
        (string Name, nn.Module Module) hooked = ModuleCode.FindHooked(model, selected);
        if (hooked.Module != model) return hooked;
        throw new ArgumentException(
            $"the layer '{selected.Name}' cannot be recomputed, because TorchSharp runs no hooks when it is called with a mask or a packed "
            + "sequence: wrap it in a module of your own, which may take the same inputs",
            nameof(model));
    }

    private static void HookModules(nn.Module model, (string Name, nn.Module Module)[] blocks)
    {
        if (blocks.Length == 0)
        {
            throw new ArgumentException(
                $"activation checkpointing finds no block to recompute in this {model.GetType().Name}: group its layers into submodules "
                + "and invoke these with call() rather than forward(), or select them with Apply(model, modules). A "
                + "TransformerEncoderLayer that takes a mask must be inside a module of your own",
                nameof(model));
        }

        (string Name, nn.Module Module)[] added =
            [.. blocks.DistinctBy(static block => block.Module).Where(static block => !Recomputes(block.Module))];
        foreach ((string name, nn.Module module) in added)
        {
            if (ModuleCalls.CanBeHooked(module) && !ModuleCalls.HasOutputHooks(module)) continue;
            throw new ArgumentException(
                $"the module '{name}' cannot be recomputed, because it has no call() or already has forward hooks: select another module, "
                + "or enable activation checkpointing before attaching a strategy and registering hooks",
                nameof(model));
        }

        var pass = new RecomputingPass();
        foreach ((string name, nn.Module module) in added) RecomputingHooks.Register(name, module, pass);
    }

    // A list's members are blocks. A field is one unless it only holds further blocks, as an encoder does.
    private static IEnumerable<(string, nn.Module)> FindBlocks(nn.Module parent, string prefix, ModuleCode caller)
    {
        bool isList = parent is Sequential or System.Collections.IEnumerable;
        foreach ((string name, nn.Module child) in parent.named_children())
        {
            // LibTorch's composite layers, such as TransformerEncoderLayer, show only their parameters.
            bool hasLayers = child.children().Any() || child.parameters().Count() > 2;
            bool isBlock = hasLayers && ModuleCalls.CanBeHooked(child) && (parent is Sequential || !caller.Bypasses(child));
            ModuleCode code = child is System.Collections.IEnumerable ? caller : ModuleCode.OfForward(child);
            (string, nn.Module)[] inner = isList && isBlock ? [] : [.. FindBlocks(child, $"{prefix}{name}.", code)];
            if (isBlock && inner.Length < 2) yield return (prefix + name, child);
            else foreach ((string, nn.Module) block in inner) yield return block;
        }
    }
}
