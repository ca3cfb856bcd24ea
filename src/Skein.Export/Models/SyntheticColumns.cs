using Skein.Data;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Export.Models;

/// <summary>Makes up cells for verification: mostly typical ones, and some that are missing, extreme or unseen in training.</summary>
internal static class SyntheticColumns
{
    private const int UnusualEvery = 5;

    public static Column Create(ColumnEncoder column, int rows, Random random)
    {
        return column switch
        {
            // A linear model does not squash its inputs, so two extremes can cancel and leave only the rounding error of their sum.
            NumberEncoder { IsLinear: true } linear => Column.FromNumbers(
                column.Name, Cells(() => Typical(linear), double.NaN, linear.SkipsInfinite ? double.PositiveInfinity : double.NaN)),
            NumberEncoder number => Column.FromNumbers(
                column.Name, Cells(() => Typical(number), double.NaN, -1e30, double.PositiveInfinity)),
            BooleanEncoder => Column.FromNumbers(column.Name, Cells<double>(() => random.Next(2), double.NaN)),
            DateTimeEncoder date =>
                Column.FromNumbers(column.Name, Cells(() => Number(date.Start, date.End - date.Start), double.NaN, -1e9)),
            VectorEncoder vector => Column.FromVectors(
                column.Name, Cells<double[]?>(() => [.. vector.Centers.Zip(vector.Spreads, (c, s) => Number(c, s))], [null])),
            CategoryEncoder category => Column.FromTexts(column.Name, Cells<string?>(() => One(category.Values), null, "unseen é")),
            _ => Column.FromTexts(column.Name, Cells<string?>(() => Text((TokenEncoder)column), null, " a\tcé?\n😀")),
        };

        T[] Cells<T>(Func<T> typical, params T[] unusual) =>
            [.. Enumerable.Range(0, rows).Select(_ => random.Next(UnusualEvery) == 0 ? unusual[random.Next(unusual.Length)] : typical())];

        double Number(double center, double spread) => center + (spread * ((4 * random.NextDouble()) - 2));

        double Typical(NumberEncoder number)
        {
            double value = Number(NumberEncoder.OnScale(number.Center, number.LogScale), number.Spread);
            return number.Offset + ((number.LogScale * Math.Sinh(value)) ?? value);
        }

        string One(IReadOnlyList<string> values) => values.Count == 0 ? "" : values[random.Next(values.Count)];

        string Text(TokenEncoder tokens) => string.Join(
            tokens is TextEncoder ? " " : "", Enumerable.Range(0, random.Next(2 * tokens.Length)).Select(_ => One(tokens.Vocabulary)));
    }
}
