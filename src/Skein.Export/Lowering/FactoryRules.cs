namespace Skein.Export.Lowering;

/// <summary>Operators that create or fill tensors.</summary>
internal static class FactoryRules
{
    // Each factory ends with dtype, layout, device and pin_memory, which the traced result already reflects.
    private const int OptionArguments = 4;

    public static void AddTo(OperatorTable table)
    {
        table.Add("zeros empty", c => Constant(c, 0).Expand(c.Vector(0)));
        table.Add("ones", c => Constant(c, 1).Expand(c.Vector(0)));
        table.Add("full", c => c.Operand(1).Expand(c.Vector(0)));
        table.Add("new_zeros new_empty", c => Constant(c, 0).Expand(c.Vector(1)));
        table.Add("new_ones", c => Constant(c, 1).Expand(c.Vector(1)));
        table.Add("new_full", c => c.Operand(2).Expand(c.Vector(1)));
        table.Add("zeros_like empty_like zero", c => Constant(c, 0).Expand(c.X.Sizes()));
        table.Add("ones_like", c => Constant(c, 1).Expand(c.X.Sizes()));
        table.Add("full_like fill", c => c.Operand(1).Expand(c.X.Sizes()));
        table.Add("copy", c => c.Operand(1).Expand(c.X.Sizes()));
        table.Add("scalar_tensor", c => c.Operand(0));
        table.Add("arange", Arange);
        table.Add("linspace", Linspace);
        table.Add("eye", c => Steps(c, 0).Unsqueeze(1).Op("Equal", Steps(c, c.Count - OptionArguments - 1)));
    }

    private static Value Constant(Call call, double value) => call.Graph.Scalar(value, call.Type);

    private static Value Steps(Call call, int count) => call.Operand(count, DataType.Int64).Range();

    private static Value Arange(Call call)
    {
        // Range adds the step repeatedly, so in float32 it would drift.
        DataType type = call.Type.IsFloat() ? DataType.Double : DataType.Int64;
        int numbers = call.Count - OptionArguments;
        return numbers == 1
            ? call.Operand(0, type).Range()
            : call.Operand(0, type).Op("Range", call.Operand(1, type), numbers == 3 ? call.Operand(2, type) : call.Graph.Scalar(1, type));
    }

    private static Value Linspace(Call call)
    {
        (Value start, Value end, Value count) = (Real(0), Real(1), Real(2));
        return start + (count.Range() * (end - start) / (count - 1).Op("Max", count.Like(1)));

        Value Real(int index) => call.Operand(index, DataType.Double);
    }
}
