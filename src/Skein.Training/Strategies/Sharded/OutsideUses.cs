namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// Finds the parameters that a forward pass reads while ZeRO stage 3 has not gathered them, as <c>functional.linear(input,
/// child.weight)</c> does outside the child's call. Such a parameter holds a <em>placeholder</em> that reads as NaN, which makes the loss
/// NaN. Filling the placeholders with ones makes the loss finite again, and so shows which of them are read.
/// </summary>
internal sealed class OutsideUses(ProcessGroup group, IReadOnlyList<ShardedUnit> units)
{
    private const string Remedy = "invoke the module with call() rather than forward() or another method, or choose larger units with "
        + "ShardedOptions.Units, or stage 2";

    /// <summary>Returns the error for parameters that were used outside their unit.</summary>
    public static InvalidOperationException ErrorOf(IEnumerable<NamedParameter> parameters) =>
        new(Describe(string.Join("' or '", parameters.Select(static entry => entry.Name))));

    /// <summary>Returns the message for a parameter's name.</summary>
    public static string Describe(string name) =>
        $"parameter '{name}' was used outside a call of its unit, so ZeRO stage 3 had not gathered it: {Remedy}";

    /// <summary>
    /// Searches by repeating the forward pass, each time with NaN in only one unit's placeholders, and then in only one parameter's.
    /// Collective: all ranks run the same passes.
    /// </summary>
    /// <param name="isFinite">Runs a forward pass without a graph, and returns whether its loss is finite.</param>
    /// <returns>The parameters that any rank reads, in the first unit that has some; null if the NaN has another cause.</returns>
    public IReadOnlyList<NamedParameter>? Find(Func<bool> isFinite)
    {
        try
        {
            // If the loss is still NaN with ones in all placeholders, they are not the cause.
            foreach (ShardedUnit unit in units) unit.FillPlaceholders(1);
            bool isCausedHere = isFinite();
            bool isCausedOnAnyRank = ValueCollectives.AnyTrue(group, [isCausedHere])[0];
            if (!isCausedOnAnyRank) return null;

            // The operator & does not short-circuit, so every rank runs every pass.
            bool[] isUnitRead = ValueCollectives.AnyTrue(group, [.. units.Select(unit => isCausedHere & IsRead(unit, null))]);
            int first = Array.IndexOf(isUnitRead, true);
            if (first < 0) return null;

            ShardedUnit culprit = units[first];
            bool[] isReadHere = [.. culprit.Parameters.Select((_, index) => isCausedHere & IsRead(culprit, index))];
            bool[] isRead = ValueCollectives.AnyTrue(group, isReadHere);
            return [.. culprit.Parameters.Where((_, index) => isRead[index])];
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
