using System.Globalization;
using System.Runtime.CompilerServices;

namespace Skein.ParameterServer.Optimizers;

/// <summary>The optimizers that a parameter server can run.</summary>
internal enum ServerOptimizerKind
{
    /// <summary>Stochastic gradient descent.</summary>
    Sgd,

    /// <summary>Stochastic gradient descent with heavy-ball momentum (Polyak 1964), without dampening.</summary>
    Momentum,

    /// <summary>Adam (Kingma and Ba 2015), with or without AMSGrad (Reddi et al. 2018).</summary>
    Adam,

    /// <summary>Adagrad (Duchi et al. 2011).</summary>
    Adagrad,

    /// <summary>Adam with decoupled weight decay (Loshchilov and Hutter 2019), without AMSGrad.</summary>
    AdamW,
}

/// <summary>A server-side optimizer and its hyperparameters. Formulas and defaults are those of <c>torch.optim</c>.</summary>
/// <remarks>
/// The default of <c>momentum</c> is 0.9. Adam's bias correction keeps a separate step count for each parameter slice and embedding row.
/// </remarks>
internal sealed record ServerOptimizerOptions
{
    private static readonly Dictionary<string, Setting> AllSettings = new()
    {
        ["momentum"] = new(
            static kind => kind == ServerOptimizerKind.Momentum,
            static options => options.Momentum,
            static (options, value) => options with { Momentum = value }),
        ["beta1"] = new(
            static kind => kind is ServerOptimizerKind.Adam or ServerOptimizerKind.AdamW,
            static options => options.Beta1,
            static (options, value) => options with { Beta1 = value }),
        ["beta2"] = new(
            static kind => kind is ServerOptimizerKind.Adam or ServerOptimizerKind.AdamW,
            static options => options.Beta2,
            static (options, value) => options with { Beta2 = value }),
        ["epsilon"] = new(
            static kind => kind is ServerOptimizerKind.Adam or ServerOptimizerKind.AdamW or ServerOptimizerKind.Adagrad,
            static options => options.Epsilon,
            static (options, value) => options with { Epsilon = value }),
        ["weight-decay"] = new(
            static _ => true,
            static options => options.WeightDecay,
            static (options, value) => options with { WeightDecay = value }),
    };

    private readonly double? epsilon;

    /// <summary>The update rule.</summary>
    public ServerOptimizerKind Kind { get; init; }

    /// <summary>The momentum factor of <see cref="ServerOptimizerKind.Momentum"/>, in [0, 1).</summary>
    public double Momentum { get; init => field = Fraction(value); } = 0.9;

    /// <summary>Adam's decay rate for the first moment, in [0, 1).</summary>
    public double Beta1 { get; init => field = Fraction(value); } = 0.9;

    /// <summary>Adam's decay rate for the second moment, in [0, 1).</summary>
    public double Beta2 { get; init => field = Fraction(value); } = 0.999;

    /// <summary>The number added to the denominator of Adam (by default 1e-8) and Adagrad (1e-10); at least 0.</summary>
    public double Epsilon
    {
        get => epsilon ?? (Kind == ServerOptimizerKind.Adagrad ? 1e-10 : 1e-8);
        init => epsilon = value >= 0 && double.IsFinite(value)
            ? value
            : throw new ArgumentOutOfRangeException(nameof(Epsilon), value, "must be at least 0");
    }

    /// <summary>Whether Adam uses the AMSGrad variant (Reddi et al. 2018).</summary>
    public bool AmsGrad { get; init; }

    /// <summary>
    /// The weight decay, at least 0: decoupled for AdamW, and otherwise an L2 penalty. Default 0, but the name <c>adamw</c> parses to 0.01.
    /// Table rows decay only in updates that include them.
    /// </summary>
    public double WeightDecay
    {
        get;
        init => field = value >= 0 && double.IsFinite(value)
            ? value
            : throw new ArgumentOutOfRangeException(nameof(WeightDecay), value, "must be at least 0");
    }

    /// <summary>
    /// Parses <c>sgd</c>, <c>momentum</c>, <c>adam</c>, <c>adamw</c>, <c>amsgrad</c> or <c>adagrad</c>, with optional
    /// settings as in <c>adam,beta1=0.95,weight-decay=0.01</c>. The settings are <c>momentum</c>, <c>beta1</c>, <c>beta2</c>,
    /// <c>epsilon</c> and <c>weight-decay</c>, where the optimizer has them.
    /// </summary>
    /// <exception cref="FormatException">The optimizer is unknown, or a setting is out of range.</exception>
    public static ServerOptimizerOptions Parse(string text)
    {
        string[] parts = text.Split(',');
        return parts.Skip(1).Aggregate(ParseKind(parts[0]), static (options, part) => options.With(part));
    }

    /// <summary>
    /// Formats the optimizer for <see cref="Parse"/>, omitting default settings. Equivalent optimizers give the same text.
    /// </summary>
    public override string ToString()
    {
        string kind = Kind == ServerOptimizerKind.Adam && AmsGrad ? "amsgrad" : Kind.ToString().ToLowerInvariant();
        ServerOptimizerOptions usual = Enum.IsDefined(Kind) ? ParseKind(kind) : this;
        return string.Concat(
        [
            kind, .. Settings.Where(setting => setting.Value.In(this) != setting.Value.In(usual))
                .Select(setting => $",{setting.Key}={setting.Value.In(this).ToString(CultureInfo.InvariantCulture)}"),
        ]);
    }

    // The settings of this kind of optimizer, by their names in the text.
    private IEnumerable<KeyValuePair<string, Setting>> Settings => AllSettings.Where(setting => setting.Value.Of(Kind));

    private ServerOptimizerOptions With(string part)
    {
        string[] sides = part.Split('=');
        if (sides.Length != 2 || !AllSettings.TryGetValue(sides[0], out Setting? setting) || !setting.Of(Kind))
        {
            string known = string.Join(", ", Settings.Select(static one => $"{one.Key}=VALUE"));
            throw new FormatException($"'{part}' is not a setting of the server optimizer {this}; choose from: {known}");
        }

        try
        {
            return setting.Set(this, double.Parse(sides[1], NumberStyles.Float, CultureInfo.InvariantCulture));
        }
        catch (Exception error) when (error is FormatException or ArgumentOutOfRangeException)
        {
            string range = sides[0] is "epsilon" or "weight-decay" ? "from 0" : "in [0, 1)";
            throw new FormatException($"the server optimizer's {sides[0]} is '{sides[1]}': it must be a number {range}", error);
        }
    }

    private static ServerOptimizerOptions ParseKind(string kind) => kind switch
    {
        "sgd" => new() { Kind = ServerOptimizerKind.Sgd },
        "momentum" => new() { Kind = ServerOptimizerKind.Momentum },
        "adam" => new() { Kind = ServerOptimizerKind.Adam },
        "adamw" => new() { Kind = ServerOptimizerKind.AdamW, WeightDecay = 0.01 },
        "amsgrad" => new() { Kind = ServerOptimizerKind.Adam, AmsGrad = true },
        "adagrad" => new() { Kind = ServerOptimizerKind.Adagrad },
        _ => throw new FormatException($"unknown server optimizer '{kind}'; choose sgd, momentum, adam, adamw, amsgrad or adagrad"),
    };

    private static double Fraction(double value, [CallerMemberName] string name = "") =>
        value is >= 0 and < 1 ? value : throw new ArgumentOutOfRangeException(name, value, "must be at least 0 and less than 1");

    /// <summary>A number that optimizers of some kinds have.</summary>
    private sealed record Setting(
        Func<ServerOptimizerKind, bool> Of,
        Func<ServerOptimizerOptions, double> In,
        Func<ServerOptimizerOptions, double, ServerOptimizerOptions> Set);
}
