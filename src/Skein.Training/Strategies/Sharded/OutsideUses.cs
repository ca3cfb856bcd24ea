using Skein.Collectives;

namespace Skein.Training;

/// <summary>
/// Finds out which parameters a forward pass reads while their values are elsewhere, as by <c>functional.linear(input, child.weight)</c>
/// beside the child's call: what it computes is NaN exactly as long as these are.
/// </summary>
internal sealed class OutsideUses(ProcessGroup group, IReadOnlyList<ShardedUnit> units)
{
    private const string Remedy = "invoke the module with call() rather than forward() or another method, or choose larger units with "
        + "ShardedOptions.Units, or stage 2";

    /// <summary>Returns the error to throw for such parameters.</summary>
    public static InvalidOperationException ErrorOf(IEnumerable<NamedParameter> parameters) =>
        new(Describe(string.Join("' or '", parameters.Select(static entry => entry.Name))));

    /// <summary>Returns the message for a parameter's name.</summary>
    public static string Describe(string name) =>
        $"parameter '{name}' was used outside a call of its unit, so ZeRO stage 3 had not gathered it: {Remedy}";

    /// <summary>
    /// Looks for them by passes with numbers in the place of all but some. Collective: all ranks make as many passes, in the same order.
    /// </summary>
    /// <param name="isFinite">Makes a forward pass, and tells whether what it came to is finite. It must not have a graph.</param>
    /// <returns>The parameters that are read on any rank, of the first unit that has some; null where NaN has another cause.</returns>
    public IReadOnlyList<NamedParameter>? Find(Func<bool> isFinite)
    {
        try
        {
            foreach (ShardedUnit unit in units) unit.FillPlaceholders(1);
            bool curable = isFinite();
            if (!Agreement.Any(group, [curable])[0]) return null;
            bool[] read = Agreement.Any(group, [.. units.Select(unit => curable & IsRead(unit, null))]);
            int found = Array.IndexOf(read, true);
            if (found < 0) return null;
            ShardedUnit culprit = units[found];
            read = Agreement.Any(group, [.. culprit.Parameters.Select((_, index) => curable & IsRead(culprit, index))]);
            return [.. culprit.Parameters.Where((_, index) => read[index])];
        }
        finally
        {
            foreach (ShardedUnit unit in units) unit.FillPlaceholders(float.NaN);
        }

        bool IsRead(ShardedUnit unit, int? parameter)
        {
            unit.FillPlaceholders(float.NaN, parameter);
            bool finite = isFinite();
            unit.FillPlaceholders(1);
            return !finite;
        }
    }
}
