using System.Diagnostics.CodeAnalysis;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Hosting;
using Skein.Edge;
using Skein.Edge.Serving;
using Skein.Preprocessing.Records;

namespace Microsoft.Extensions.DependencyInjection;

/// <summary>Registers exported models in an application's services.</summary>
public static class SkeinModelExtensions
{
    private const string DefaultName = "default";

    /// <summary>
    /// Registers a model of any task as the singleton <see cref="ServedModel"/>, with a health check, under the name <c>default</c>. The
    /// host fails to start if the file cannot be loaded, unless <see cref="ServedModelOptions.WaitForFile"/> is set.
    /// </summary>
    /// <inheritdoc cref="AddSkeinModel(IServiceCollection, string, string, ServedModelOptions)"/>
    public static IServiceCollection AddSkeinModel(this IServiceCollection services, string path, ServedModelOptions? options = null)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        return AddUntyped(services, key: null, path, options);
    }

    /// <summary>Registers one of several models of any task. A handler asks for it with <c>[FromKeyedServices(name)]</c>.</summary>
    /// <param name="services">The application's services.</param>
    /// <param name="name">The service's key, and the model's name in logs, metrics and health reports.</param>
    /// <param name="path">A file that <c>skein export</c> wrote. A relative path starts at the content root.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="ArgumentException">Another model has the same name, or an option is out of range.</exception>
    public static IServiceCollection AddSkeinModel(
        this IServiceCollection services, string name, string path, ServedModelOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(name);
        ArgumentException.ThrowIfNullOrEmpty(path);
        return AddUntyped(services, name, path, options);
    }

    /// <summary>
    /// Registers a table or text model as the singleton <see cref="ServedModel{TRow}"/>, with a health check, under the name of the record
    /// type. The host fails to start if the file cannot be loaded, or if a column has no member that can hold it, unless
    /// <see cref="ServedModelOptions.WaitForFile"/> is set.
    /// </summary>
    /// <inheritdoc cref="AddSkeinModel{TRow}(IServiceCollection, string, string, ServedModelOptions)"/>
    public static IServiceCollection AddSkeinModel<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(
        this IServiceCollection services, string path, ServedModelOptions? options = null)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        return AddTyped<TRow>(services, key: null, path, options);
    }

    /// <summary>Registers one of several models for a record type. A handler asks for it with <c>[FromKeyedServices(name)]</c>.</summary>
    /// <inheritdoc cref="EdgePredictor{TRow}" path="/typeparam"/>
    /// <inheritdoc cref="AddSkeinModel(IServiceCollection, string, string, ServedModelOptions)"/>
    public static IServiceCollection AddSkeinModel<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(
        this IServiceCollection services, string name, string path, ServedModelOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(name);
        ArgumentException.ThrowIfNullOrEmpty(path);
        return AddTyped<TRow>(services, name, path, options);
    }

    /// <summary>
    /// Registers a singleton <see cref="ServedModel"/> without a file, which gets its versions from <see cref="ServedModel.LoadAsync"/>.
    /// Its health check is unhealthy until it has the first one.
    /// </summary>
    /// <param name="services">The application's services.</param>
    /// <param name="name">The service's key, and the model's name in logs, metrics and health reports. Null for no key.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="ArgumentException">Another model has the same name, or an option is out of range.</exception>
    public static IServiceCollection AddEmptySkeinModel(
        this IServiceCollection services, string? name = null, ServedModelOptions? options = null) =>
        AddUntyped(services, name, path: null, options);

    /// <summary>
    /// Registers a singleton <see cref="ServedModel{TRow}"/> without a file, which gets its versions from
    /// <see cref="ServedModel{TRow}.LoadAsync"/>. Its health check is unhealthy until it has the first one.
    /// </summary>
    /// <inheritdoc cref="EdgePredictor{TRow}" path="/typeparam"/>
    /// <inheritdoc cref="AddEmptySkeinModel(IServiceCollection, string, ServedModelOptions)"/>
    public static IServiceCollection AddEmptySkeinModel<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(
        this IServiceCollection services, string? name = null, ServedModelOptions? options = null) =>
        AddTyped<TRow>(services, name, path: null, options);

    private static IServiceCollection AddUntyped(IServiceCollection services, string? key, string? path, ServedModelOptions? options)
    {
        Func<IServiceProvider, ServedModel> create = Prepare(
            services, key ?? DefaultName, path, options, ModelVersion.Load, provider => Find<ServedModel>(provider, key));
        return Register(services, key, create);
    }

    private static IServiceCollection AddTyped<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(
        IServiceCollection services, string? key, string? path, ServedModelOptions? options)
    {
        Func<IServiceProvider, ServedModel> create = Prepare(
            services, key ?? typeof(TRow).Name, path, options, ModelVersion.Load<TRow>,
            provider => Find<ServedModel<TRow>>(provider, key).Untyped);
        return Register(services, key, provider => new ServedModel<TRow>(create(provider)));
    }

    private static IServiceCollection Register<T>(IServiceCollection services, string? key, Func<IServiceProvider, T> create)
        where T : class =>
        key is null ? services.AddSingleton(create) : services.AddKeyedSingleton(key, (provider, _) => create(provider));

    private static T Find<T>(IServiceProvider provider, string? key) where T : class =>
        key is null ? provider.GetRequiredService<T>() : provider.GetRequiredKeyedService<T>(key);

    // Adds what surrounds a model, and returns its factory.
    private static Func<IServiceProvider, ServedModel> Prepare(
        IServiceCollection services, string name, string? path, ServedModelOptions? options, VersionLoader loader,
        Func<IServiceProvider, ServedModel> find)
    {
        ArgumentNullException.ThrowIfNull(services);
        ArgumentException.ThrowIfNullOrEmpty(name);
        options?.Validate(hasFile: path is not null);
        var taken = new TakenName(name);
        if (services.Any(service => service.ServiceType == typeof(TakenName) && taken.Equals(service.ImplementationInstance)))
        {
            string call = path is null ? "AddEmptySkeinModel(name)" : "AddSkeinModel(name, path)";
            throw new ArgumentException($"a model named '{name}' is already registered: give each its own with {call}");
        }

        services.AddSingleton(taken);
        // The host creates its hosted services before it listens, which loads the model.
        services.AddSingleton<IHostedService>(provider => new ModelService(find(provider).CheckHealth));
        services.AddHealthChecks().Add(
            new HealthCheckRegistration($"skein.{name}", provider => new ModelService(find(provider).CheckHealth), null, ["skein"]));
        return provider => new ServedModel(name, path, loader, options, provider);
    }

    private sealed record TakenName(string Name);

    private sealed class ModelService(Func<HealthCheckResult> check) : IHostedService, IHealthCheck
    {
        public Task StartAsync(CancellationToken cancellationToken) => Task.CompletedTask;

        public Task StopAsync(CancellationToken cancellationToken) => Task.CompletedTask;

        public Task<HealthCheckResult> CheckHealthAsync(HealthCheckContext context, CancellationToken cancellationToken = default) =>
            Task.FromResult(check());
    }
}
