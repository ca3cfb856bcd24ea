using System.Reflection;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Turns dropout off for <c>skein launch --check</c>, while batch norm keeps training. A dropout module gets the rate 0. LibTorch's own
/// layers, and the program's modules that pass <c>training</c> to a dropout function, stay in <c>eval</c> mode without their children.
/// </summary>
/// <remarks>
/// The program may call <c>train()</c> at any time, and may bypass hooks with <c>forward</c>. So such a module gets an instance of this
/// class as its last child, which <c>train()</c> always reaches.
/// </remarks>
internal sealed class DropoutSwitch(nn.Module parent) : nn.Module<Tensor, Tensor>(nameof(DropoutSwitch))
{
    private const BindingFlags Fields = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic;

    /// <summary>Returns whether the model had a dropout layer with a rate above 0.</summary>
    public static bool TurnOff(nn.Module model)
    {
        bool hadDropout = false;
        nn.Module[] modules = [.. ModuleTree.All(model)];
        // A module without parameters works even if the program has not registered it.
        foreach (nn.Module module in modules.Concat(modules.SelectMany(ListFieldModules)))
        {
            if (module is Dropout or Dropout1d or Dropout2d or Dropout3d or AlphaDropout or FeatureAlphaDropout)
            {
                PropertyInfo rate = module.GetType().GetProperty(nameof(Dropout.p))!;
                hadDropout |= rate.GetValue(module) is > 0.0;
                rate.SetValue(module, 0.0);
            }
        }

        foreach (nn.Module module in modules.Where(DropsOutIfTraining))
        {
            if (module.children().Any(static known => known is DropoutSwitch)) continue;
            var child = new DropoutSwitch(module);
            module.register_module("skein_check", child);
            child.train(module.training);
        }

        return hadDropout;
    }

    // The base class would register the parent as a child.
    protected override void RegisterComponents() { }

    // The program may run all children of its module in turn.
    public override Tensor forward(Tensor input) => input.alias();

    public override void train(bool train = true)
    {
        if (!train) return;
        // Parents come before their children, so each module ends in its own mode.
        (nn.Module Module, bool IsTraining)[] modes =
            [.. parent.modules().Where(static module => module is not DropoutSwitch).Select(static module => (module, module.training))];
        parent.eval();
        foreach ((nn.Module module, bool isTraining) in modes) module.train(isTraining);
    }

    private static IEnumerable<nn.Module> ListFieldModules(nn.Module module) =>
        module.GetType().GetFields(Fields).Select(field => field.GetValue(module)).OfType<nn.Module>();

    private static bool DropsOutIfTraining(nn.Module module) => module switch
    {
        MultiheadAttention or Transformer or TransformerEncoder or TransformerDecoder => true,
        TransformerEncoderLayer or TransformerDecoderLayer => true,
        RNN or GRU or LSTM => true,
        _ => CallsDropoutIfTraining(module),
    };

    private static bool CallsDropoutIfTraining(nn.Module module)
    {
        ModuleCode code = ModuleCode.OfAllMethods(module);
        bool readsMode = code.Members.Any(static member => member.Name == $"get_{nameof(training)}");
        return readsMode && code.Members.Any(IsDropoutFunction);
    }

    private static bool IsDropoutFunction(MemberInfo member) => member is MethodInfo { IsStatic: true, Name: var name }
        && (name.Contains("dropout", StringComparison.Ordinal) || name is "scaled_dot_product_attention" or "stochastic_depth");
}
