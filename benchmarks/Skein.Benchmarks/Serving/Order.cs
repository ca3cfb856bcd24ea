using System.Globalization;
using Microsoft.ML.Data;

namespace Skein.Benchmarks.Serving;

/// <summary>A made-up row with eight numbers, two categories and a date. ML.NET needs a class with settable members.</summary>
internal sealed class Order
{
    public static readonly string[] Numbers = ["a", "b", "c", "d", "e", "f", "g", "h"];

    private static readonly string[] Shops = ["web", "store", "phone", "partner"], Regions = ["north", "south", "east", "west", "abroad"];

    public float A { get; set; }

    public float B { get; set; }

    public float C { get; set; }

    public float D { get; set; }

    public float E { get; set; }

    public float F { get; set; }

    public float G { get; set; }

    public float H { get; set; }

    [NoColumn]
    public string Shop { get; set; } = "";

    [NoColumn]
    public string Region { get; set; } = "";

    [NoColumn]
    public DateOnly Placed { get; set; }

    public static Order[] Generate(int count, int seed)
    {
        var random = new Random(seed);
        return [.. Enumerable.Range(0, count).Select(_ => new Order
        {
            A = Next(), B = Next(), C = Next(), D = Next(), E = Next(), F = Next(), G = Next(), H = Next(),
            Shop = Shops[random.Next(Shops.Length)], Region = Regions[random.Next(Regions.Length)],
            Placed = new DateOnly(2024, 1, 1).AddDays(random.Next(700)),
        })];

        float Next() => random.Next(1024) / 1024f;
    }

    /// <summary>Writes the numbers with a number to predict, or all columns with a class to predict. The target is <c>y</c>.</summary>
    public static void Write(string path, Order[] orders, bool onlyNumbers) => File.WriteAllLines(path, orders
        .Select(order => string.Create(
            CultureInfo.InvariantCulture,
            $"{string.Join(',', Enumerable.Range(0, Numbers.Length).Select(order.Number))},"
            + $"{(onlyNumbers ? order.Price() : $"{order.Shop},{order.Region},{order.Placed:O},{order.Price() > 2}")}"))
        .Prepend($"{string.Join(',', Numbers)},{(onlyNumbers ? "" : "shop,region,placed,")}y"));

    public float Number(int column) => column switch { 0 => A, 1 => B, 2 => C, 3 => D, 4 => E, 5 => F, 6 => G, _ => H };

    private float Price() => MathF.Sin(6 * A * B) + (C * D * 3) + MathF.Abs(E - F) + (G * G) + H;
}
