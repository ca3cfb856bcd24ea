namespace Skein.Jobs.Specification;

/// <summary>Creates the <see cref="LibraryBoundary"/> of a job's entry points, from the options of <see cref="JobSpec"/>.</summary>
internal static class JobBoundary
{
    /// <summary>The boundary of the calls that take only a specification.</summary>
    public static LibraryBoundary OfSpec { get; } = Create(static () => []);

    /// <summary>Returns a boundary at which further properties take precedence.</summary>
    public static LibraryBoundary Create(Func<IEnumerable<OptionProperty>> listOwn) =>
        new(() => [.. listOwn(), .. JobOption.Flags.Select(static option => option.Property)]);
}
