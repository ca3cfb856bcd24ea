using System.Reflection;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>Lists the numbers of an optimizer that a scheduler may change.</summary>
internal static class GroupSettings
{
    /// <summary>Returns each group's learning rate and its other options, such as the momentum. An option that is not set is NaN.</summary>
    public static IEnumerable<Setting> List(optim.Optimizer optimizer)
    {
        foreach (ParamGroup group in optimizer.ParamGroups.OfType<ParamGroup>())
        {
            yield return new(() => group.LearningRate, value => group.LearningRate = value);
            IEnumerable<FieldInfo> fields = group.Options.GetType().GetFields().Where(static field => field.FieldType == typeof(double?));
            foreach (FieldInfo field in fields.OrderBy(static field => field.Name, StringComparer.Ordinal))
            {
                yield return new(
                    () => (double?)field.GetValue(group.Options) ?? double.NaN,
                    value => field.SetValue(group.Options, double.IsNaN(value) ? null : value));
            }
        }
    }
}

/// <summary>A number that another object holds.</summary>
internal readonly record struct Setting(Func<double> Read, Action<double> Write);
