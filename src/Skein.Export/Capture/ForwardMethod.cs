using System.Collections;
using System.Reflection;
using System.Runtime.CompilerServices;
using Skein.Core.Notices;

namespace Skein.Export.Capture;

/// <summary>Calls a module of any signature with a flat list of tensors, and flattens its result.</summary>
internal static class ForwardMethod
{
    /// <exception cref="ArgumentException">The module has no <c>forward</c> that takes this many tensors.</exception>
    public static Func<Tensor[], Tensor[]> Of(nn.Module module, int inputs)
    {
        // call runs the module's hooks, so it is preferred to forward.
        MethodInfo method = module.GetType().GetMethods(BindingFlags.Public | BindingFlags.Instance)
            .Where(one => one.Name is "call" or "forward" && !one.ContainsGenericParameters && Bind(one, new Tensor[inputs]) is not null)
            .OrderBy(static one => one.GetParameters().Length)
            .ThenBy(static one => one.Name != "call")
            .ThenByDescending(static one => one.GetParameters().Count(static parameter => parameter.HasDefaultValue))
            .FirstOrDefault()
            ?? throw new ArgumentException(
                $"{module.GetType().Name} has no forward method that takes {Plural.Count(inputs, "tensor")}: "
                + $"pass one example for each input, or set {nameof(OnnxExportOptions)}.{nameof(OnnxExportOptions.Forward)}");
        return tensors => [.. Flatten(method.Invoke(module, BindingFlags.DoNotWrapExceptions, null, Bind(method, tensors), null))];
    }

    private static object?[]? Bind(MethodInfo method, Tensor[] tensors)
    {
        var rest = new Queue<Tensor>(tensors);
        var arguments = new List<object?>();
        foreach (ParameterInfo parameter in method.GetParameters())
        {
            Type type = Nullable.GetUnderlyingType(parameter.ParameterType) ?? parameter.ParameterType;
            Type[] items = type.IsAssignableTo(typeof(ITuple)) ? type.GenericTypeArguments : [];
            if (rest.Count > 0 && type == typeof(Tensor)) arguments.Add(rest.Dequeue());
            else if (rest.Count > 0 && type.IsAssignableFrom(typeof(Tensor[]))) arguments.Add(Take(rest.Count));
            else if (rest.Count > 0 && type == typeof(List<Tensor>)) arguments.Add(Take(rest.Count).ToList());
            else if (items.Length > 0 && items.Length <= rest.Count && items.All(static item => item == typeof(Tensor)))
            {
                arguments.Add(type.GetConstructor(items)!.Invoke([.. Take(items.Length)]));
            }
            else if (parameter.HasDefaultValue) arguments.Add(parameter.DefaultValue);
            else if (parameter.Position > 0 && (!type.IsValueType || type != parameter.ParameterType)) arguments.Add(null);
            else return null;
        }

        return rest.Count == 0 ? [.. arguments] : null;

        Tensor[] Take(int count) => [.. Enumerable.Range(0, count).Select(_ => rest.Dequeue())];
    }

    private static IEnumerable<Tensor> Flatten(object? result) => result switch
    {
        null or Tensor { IsInvalid: true } => [],
        Tensor tensor => [tensor],
        ITuple tuple => Enumerable.Range(0, tuple.Length).SelectMany(index => Flatten(tuple[index])),
        IDictionary dictionary => Flatten(dictionary.Values),
        IEnumerable items and not string => items.Cast<object?>().SelectMany(Flatten),
        _ => throw new ExportException(
            ExportFailure.Unsupported,
            $"forward returns a {result.GetType().Name}: set {nameof(OnnxExportOptions)}.{nameof(OnnxExportOptions.Forward)} to a function "
            + "that returns its tensors"),
    };
}
